"""--arg wins until the app first reads an argument. After that, the value belongs to the app."""

import sys

import pytest

from tests.wc.mapreduce.project import MAP, REDUCE, run, write

IMPORTS = "import collections, copy, json, types\n"
DEFAULTS = "arguments = {'n': '1'}\n"
CONVERT = "arguments['n'] = int(arguments['n'])\n"


@pytest.fixture
def evaluate(tmp_path):
    """Run an app with `--arg n=7`, and return the repr() of an expression in its map function."""

    def evaluate(setup, expression="arguments['n']", settings=""):
        write(tmp_path, {"settings.py": settings})
        source = f"{IMPORTS}{setup}\ndef map(place, line): yield repr({expression}), 1\n{REDUCE}"
        output = run(tmp_path, source, "--arg", "n=7", app="counting.py", warns=[])
        return output.removesuffix("\t1\n")

    yield evaluate
    sys.modules.pop("counting", None)


@pytest.mark.parametrize(
    "conversion",
    [
        CONVERT,
        "arguments.update(n=int(arguments['n']))",
        "arguments.update({name: int(text) for name, text in arguments.items()})",
        "arguments.update(zip(arguments, [int(text) for text in arguments.values()]))",
        "arguments |= {'n': int(arguments['n'])}",
        "arguments = {'n': int(arguments.get('n'))}",
        "arguments: dict = {name: int(text) for name, text in arguments.items()}",
        "arguments = {**arguments, 'n': int(arguments['n'])}",
        "n = int(arguments['n'])\narguments['n'] = n",
        "n = int(arguments['n'])\narguments = {'n': n}",
        "arguments['n'] = int(arguments.pop('n'))",
        "arguments.setdefault('n', int(arguments.pop('n')))",
        "arguments['n'] = int(arguments.setdefault('n', '2'))",
        f"{CONVERT}arguments['n'] += 1\narguments['n'] -= 1",
        "for name, text in arguments.items(): arguments[name] = int(text)",
        "old = arguments.copy()\narguments['n'] = int(old['n'])",
        "old = dict(arguments)\narguments['n'] = int(old['n'])",
        "old = copy.deepcopy(arguments)\narguments['n'] = int(old['n'])",
        "old = {} | arguments\narguments['n'] = int(old['n'])",
        "old = arguments | {}\narguments['n'] = int(old['n'])",
        "old = json.loads(json.dumps(arguments))\narguments['n'] = int(old['n'])",
        "arguments['n'] = int('{n}'.format(**arguments))",
        "match arguments:\n case {'n': text}: arguments['n'] = int(text)",
        "options = arguments\noptions['n'] = int(options['n'])",
        f"def setup(): {CONVERT}setup()",
        "def setup(options): options['n'] = int(options['n'])\nsetup(arguments)",
        "def setup():\n global arguments\n arguments = {'n': int(arguments['n'])}\nsetup()",
    ],
)
def test_an_app_keeps_its_conversion_of_an_argument(evaluate, conversion):
    assert evaluate(DEFAULTS + conversion) == "7"


@pytest.mark.parametrize(
    "setup",
    [
        f"{DEFAULTS}arguments.update(n='2')",
        "arguments = {}\narguments.setdefault('n', '1')",
        f"{DEFAULTS}arguments |= dict(n='2')",
        f"{DEFAULTS}arguments = dict(n='2')",
        f"{DEFAULTS}arguments.clear()\narguments['n'] = '2'",
        f"{DEFAULTS}del arguments['n']\narguments['n'] = '2'",
        f"{DEFAULTS}if 'n' in arguments and list(arguments): arguments['n'] = '2'",
        "arguments = {'m': '2', 'n': '1'}\narguments['n'] = arguments['m']",
        "arguments = options = {'n': '1'}\noptions['n'] = '2'",
        "arguments = collections.defaultdict(str)",
        "arguments = {}\nif arguments.get('n') is None: arguments['n'] = '1'",
        "arguments = types.MappingProxyType({'n': '1'})",
        f"def setup():\n global arguments\n {DEFAULTS} arguments['n'] = '2'\nsetup()",
    ],
)
def test_an_assignment_only_sets_the_default_until_the_app_reads_the_argument(evaluate, setup):
    assert evaluate(f"{setup}\nN = arguments['n']", "(N, arguments['n'])") == "('7', '7')"


def test_an_app_can_give_the_default_while_it_converts_an_argument(evaluate):
    assert evaluate("arguments = {}\narguments['n'] = int(arguments.get('n', '1'))") == "7"


def test_the_rule_still_holds_in_the_map_function(evaluate):
    steps = "arguments.update(n='2'), arguments.update(n=int(arguments['n'])), arguments['n']"
    assert evaluate(DEFAULTS, f"[{steps}][-1]") == "7"


def test_an_app_can_replace_an_argument_that_it_has_read(evaluate):
    assert evaluate(f"{DEFAULTS}if int(arguments['n']) > 5: arguments['n'] = '5'") == "'5'"


def test_an_app_can_remove_an_argument_that_it_has_read(evaluate):
    assert evaluate(f"{DEFAULTS}N = int(arguments.pop('n'))", "(N, arguments)") == "(7, {})"


@pytest.mark.parametrize(
    ("setup", "settings"),
    [
        (f"{DEFAULTS}import settings", f"from counting import arguments\n{CONVERT}"),
        (
            f"{DEFAULTS}import settings",
            "import counting\ncounting.arguments = {'n': int(counting.arguments['n'])}",
        ),
        (f"from settings import arguments\n{CONVERT}", DEFAULTS),
        ("from settings import *\nsetup()", f"{DEFAULTS}def setup(): {CONVERT}"),
        ("from settings import arguments", DEFAULTS + CONVERT),
        ("import settings\narguments = settings.arguments", DEFAULTS + CONVERT),
        # The undefined name makes the app run a second time.
        (f"{DEFAULTS}import settings\nx: Undefined", f"from counting import arguments\n{CONVERT}"),
        ("from settings import arguments\nx: Undefined", DEFAULTS + CONVERT),
    ],
)
def test_an_app_can_define_or_convert_its_arguments_in_another_module(evaluate, setup, settings):
    assert evaluate(setup, settings=settings) == "7"


def test_the_arguments_of_an_unrelated_module_are_left_alone(evaluate):
    setup = f"import settings\n{DEFAULTS}"
    expression = "(arguments['n'], settings.arguments['n'])"
    assert evaluate(setup, expression, settings=DEFAULTS + CONVERT) == "('7', 1)"


def test_an_object_that_shares_the_dict_sees_the_converted_argument(evaluate):
    setup = f"options = types.SimpleNamespace(n='1')\narguments = vars(options)\n{CONVERT}"
    assert evaluate(setup, "options.n") == "7"


def test_an_app_can_use_its_own_kind_of_dict(evaluate):
    setup = """
class Options(dict):
    __getattr__ = dict.__getitem__
    __setattr__ = dict.__setitem__
arguments = Options(n='1')
arguments.n = '2'
arguments.n = int(arguments.n)
"""
    assert evaluate(setup) == "7"


def test_the_arguments_still_behave_like_the_dict_that_the_app_defined(evaluate):
    setup = "arguments = collections.defaultdict(str, n='1', m='2')"
    checks = [
        "isinstance(arguments, dict)",
        "arguments == {'n': '7', 'm': '2'}",
        "list(reversed(arguments)) == ['m', 'n']",
        "arguments.get('x') is None",
        "arguments['x'] == ''",
    ]
    checks_of_same_object = f"(lambda arguments: [{', '.join(checks)}])(arguments)"
    assert evaluate(setup, checks_of_same_object) == repr([True] * len(checks))


def test_an_app_gets_its_own_dict_back_once_it_has_read_the_arguments(evaluate):
    """Apps read their arguments for every record, so the reads must be fast."""
    assert evaluate(DEFAULTS + CONVERT, "type(arguments) is dict") == "True"


def test_an_argument_is_refused_if_the_app_drops_it_without_reading_it(tmp_path):
    source = f"{DEFAULTS}arguments = dict(m='2')\n{MAP}{REDUCE}"
    assert "no argument named n" in run(tmp_path, source, "--arg", "n=7", code=1)
