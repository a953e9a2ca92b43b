"""The documented names, examples, apps and starters of the latest release work with today's code.

The release's reference is compared with one that is generated from today's code. Both are reduced
to sets of names. A name is a path, such as ("fab top", "--limit") or ("Status", "hosts", "idle").
"""

import ast
import doctest
import json
import os
import re
import subprocess
import sys
from pkgutil import resolve_name

import pytest
from prometheus_client.parser import text_string_to_metric_families

from docs._generator.__main__ import REFERENCE, generate_page
from docs._generator.inventory_reference import TABLES, settings_of
from docs._generator.program_reference import describe_host_commands
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import load_custom
from faultline.dashboard import metrics
from faultline.dashboard.web_app import Dashboard
from provision.inventory import inventory_file
from tests.dashboard.test_metrics import STATUS
from tests.support import latest_release
from tests.support.netns import CHECKOUT
from tests.testing.user_pytest import PYTEST_COMMAND
from wc.mapreduce.__main__ import main as map_reduce

TYPE_ALIASES = (
    "Begun Checked Deleted Ended Findings Healed Judgements KeptDown Killed Output Partitioned"
    " Place Questions Ran Recorded Retried Served Transfer Verdict Wiped"
)
#: The names that have been removed or changed on purpose since the release, by reference page.
#: CHANGELOG.md must mention the last part of each name. A release makes these entries obsolete.
BREAKS = {
    "inventory.md": {("redis.tls", "default", "false")},
    "wc.md": {("wc begin-tasks",), ("wc platform", "--tasks")},
    "results.md": {
        *((alias,) for alias in TYPE_ALIASES.split()),
        *(
            (result_type, key)
            for result_type in ("JobResult", "StreamResult")
            for key in ("lfs_pointers", "odd_quotes", "repeated_columns", "unclear_headers")
        ),
    },
}


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    paths = ("docs", "README.md", "examples", "apps", "labs", "faultline/dashboard/grafana.json")
    return latest_release.extract(tmp_path_factory.mktemp("release"), *paths)


@pytest.fixture(scope="module")
def manual(release):
    """The text of the release's pages for users."""
    pages = [release / "README.md", *sorted(release.glob("docs/**/*.md"))]
    for_users = [page for page in pages if page.parent.name != "contributing"]
    return "\n".join(page.read_text() for page in for_users if page.name != "architecture.md")


def run(*command, cwd, codes=(0,)):
    environment = os.environ | {"PYTHONPATH": str(CHECKOUT)}
    done = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode in codes, done.stdout + done.stderr
    return done.stdout + done.stderr


def sections(page):
    """Return the text under each heading, with its wrapped list items on one line each."""
    _, *parts = re.split(r"(?m)^##+ (.*)\n", re.sub(r"\n  (?! )", " ", page))
    headings = [heading.strip("`") for heading in parts[::2]]
    return dict(zip(headings, parts[1::2], strict=True))


def python_blocks(text):
    return re.findall(r"(?ms)^```python\n(.*?)^```", text)


def command_names(page):
    """Yield the commands, their options, and the choices that an option lists."""
    for command, text in sections(page).items():
        if command.startswith(("fab ", "wc ", "python -m ", "scripts/", "Common options")):
            yield (command,)
        for term, required in re.findall(r"(?m)^- (`.*?`)( \(required\))?:", text):
            for usage in re.findall(r"`(.*?)`", term):
                option, _, value = usage.partition(" ")
                yield command, option
                if option.startswith("-"):
                    yield command, option, "takes a value" if value else "is a flag"
                if "|" in value:
                    yield from ((command, option, choice) for choice in value.split("|"))
                if required:
                    yield command, option, "required"


def setting_names(page):
    """Yield the inventory's settings, with their defaults."""
    for setting, text in sections(page).items():
        sentences = " ".join(text.split())
        if "The value must be" in sentences:
            yield (setting,)
        for default in re.findall(r"The default is `(\S+)`\.(?: <!--|$)", sentences):
            yield setting, "default", default
        if "This key is required." in sentences:
            yield setting.partition(".")[0], setting, "required"


def python_names(page):
    """Yield the classes, their fields and methods, and the methods' parameters."""
    for heading, text in sections(page).items():
        if re.fullmatch(r"\w+\.\w+", heading):
            yield (heading,)
        for block in python_blocks(text):
            if block.startswith(f"class {heading}:"):
                yield from ((heading, field) for field in re.findall(r"(\w+): ", block))
            elif block.startswith((f"{heading}(", f"faultline.{heading}(")):
                (function,) = ast.parse(f"def f{block[block.index('(') :].strip()}: ...").body
                yield from ((heading, *name) for name in parameter_names(function.args))


def parameter_names(parameters):
    for position, parameter in enumerate(parameters.args, 1):
        yield parameter.arg, f"is argument {position}"
    if parameters.vararg:
        yield ("*",)
    if parameters.kwarg:
        yield ("**",)

    missing = [None] * (len(parameters.args) - len(parameters.defaults))
    defaults = missing + parameters.defaults + parameters.kw_defaults
    for parameter, default in zip(parameters.args + parameters.kwonlyargs, defaults, strict=True):
        yield (parameter.arg,)
        if default:
            yield parameter.arg, "default", ast.unparse(default)
        else:
            yield parameter.arg, "required"


def result_names(page):
    """Yield the types in `faultline.results`, the commands that return them, and their keys."""
    types = sections(page)

    def keys(path, result_type):
        for key, hint in re.findall(r"(?m)^- `(\w+)` \((.*?)\):", types[result_type]):
            yield *path, key
            for nested_type in re.findall(r"\[(\w+)\]\(#", hint):
                yield from keys((*path, key), nested_type)

    for result_type, text in types.items():
        if usage := re.search(r"(?s)Returned by (.*?)\n\n", text):
            yield (result_type,)
            yield from keys((result_type,), result_type)
            yield from ((result_type, command) for command in re.findall(r"`(fab .*?)`", usage[1]))
            yield from ((alias,) for alias in re.findall(r"`([A-Z]\w+)`", usage[1]))


@pytest.mark.parametrize(
    ("page", "names_in", "sample"),
    [
        ("commands.md", command_names, ("fab top", "--limit", "takes a value")),
        ("wc.md", command_names, ("python -m wc.mapreduce", "--engine", "dask")),
        ("inventory.md", setting_names, ("cluster.ready_seconds", "default", "60")),
        ("python.md", python_names, ("History.write", "value", "is argument 2")),
        ("results.md", result_names, ("Status", "hosts", "processes", "pid")),
    ],
    ids=["commands", "programs", "settings", "python", "results"],
)
def test_every_name_in_the_reference_still_exists(release, page, names_in, sample):
    released = set(names_in((release / "docs/reference" / page).read_text()))
    current = set(names_in(generate_page(REFERENCE / page)))
    if page == "wc.md":  # the manual no longer lists every command
        current.update(names_in("\n\n".join(describe_host_commands(everything=True))))
    assert sample in released, "The format of the page has changed."

    lost = {name for name in released - current if name[-1] != "required"}
    # If a whole command or key is gone, do not list its parts too.
    broken = {name for name in lost if not any(name[:n] in lost for n in range(len(name)))}
    owners = {name[0] for name in released}
    broken |= {name for name in current - released if name[-1] == "required" and name[0] in owners}
    assert broken - BREAKS.get(page, set()) == set()


def test_the_changelog_names_every_deliberate_break():
    changelog = (CHECKOUT / "CHANGELOG.md").read_text()
    _, next_release, *_ = changelog.split("\n## ")
    code = " ".join(re.findall(r"`(.*?)`", next_release))
    names = {name[-1].split()[-1] for names in BREAKS.values() for name in names}
    assert names - set(re.findall(r"[\w-]+", code)) == set()


def test_settings_accept_their_documented_choices_and_limits(release):
    released = sections((release / "docs/reference/inventory.md").read_text())
    accepted = set()
    for setting in (setting for table in TABLES for setting in settings_of(table)):
        text = " ".join(released.get(setting.name, "").split())
        choices = re.findall(r'must be ((?:"[a-z-]+"(?:, | or )?)+)', text)
        values = re.findall(r'"(.*?)"', "".join(choices))
        for limits in re.findall(r"must be [^.]*between (\w+) and (\w+)", text):
            values += [int(limit) if limit.isdigit() else limit for limit in limits]
        for value in values:
            setting.field.accept(value)
            accepted.add(value)
    assert {"raft", 65535, "1024GiB"} <= accepted


def test_the_python_code_in_the_manual_finds_its_names(release, manual):
    names = set(re.findall(r"\bfaultline\.(?:[A-Z]\w+|models|results)\b", manual))
    for module, imported in re.findall(r"from ((?:faultline|wc)[\w.]*) import (.*)", manual):
        names.update(f"{module}.{name}" for name in imported.split(", "))
    assert "faultline.course.experiments.arm.Arm" in names
    for name in names:
        resolve_name(name)

    protocol = release / "docs/explanation/protocol.md"
    results = doctest.testfile(str(protocol), module_relative=False)
    assert results.attempted
    assert not results.failed


def test_custom_experiments_load(release, tmp_path):
    (in_manual,) = python_blocks((release / "docs/how-to/experiments.md").read_text())
    (tmp_path / "more_text.py").write_text(in_manual)
    for path in (tmp_path / "more_text.py", release / "labs/question.py"):
        load_custom(str(path))
        assert set(re.findall(r"\blab\.(\w+)\(", path.read_text())) <= set(dir(LabCluster))


def test_the_programs_and_scripts_in_the_manual_exist(manual, tmp_path):
    modules = set(re.findall(r"python3? -m ((?:faultline|wc|provision|cgroups)[\w.]*\b)", manual))
    assert "wc.mapreduce" in modules
    for module in modules:
        usage = run(sys.executable, "-m", module, "--help", cwd=tmp_path, codes=(0, 2))
        assert f"python -m {module}" in usage

    for script in set(re.findall(r"\bscripts/\w+\b(?!\.)", manual)):
        assert os.access(CHECKOUT / script, os.X_OK), script


def test_the_dashboard_has_the_documented_routes_and_metrics(release, manual):
    routes = set(re.findall(r"dashboard serves \w+ at `(/.*?)`", manual))
    assert routes
    dashboard = Dashboard(None, "token", None, lambda: True)
    assert routes <= {route.path for route in dashboard.app.routes}

    panels = (release / "faultline/dashboard/grafana.json").read_text()
    plotted = set(re.findall(r'"expr": ".*?((?:faultline|redis)_\w+)', panels))
    assert plotted
    families = text_string_to_metric_families(metrics.text(lambda: STATUS).decode())
    assert plotted <= {sample.name for family in families for sample in family.samples}


def test_the_inventories_load(release):
    paths = [*release.glob("examples/*/*.toml"), *release.glob("labs/**/inventory.toml")]
    assert paths
    for path in paths:
        inventory_file.load(path)


def test_pytest_collects_the_examples_and_finds_their_fixtures(release):
    options = ["--setup-plan", "--strict-config", "--faultline-replay=runs/latest"]
    # The client library for NATS is not among the project's test dependencies.
    examples = ["--config-file=kv/pytest.ini", "--rootdir=.", "--ignore=nats", "."]
    plan = run(*PYTEST_COMMAND, *options, *examples, cwd=release / "examples")
    for test in release.glob("examples/*/test_*.py"):
        assert f"{test.name}::" in plan or test.parent.name == "nats"


LOG_LINE = '::1 - - [01/Jan/2027:00:00:00 +0000] "GET /a HTTP/1.1" 200 7\n'
#: Each app's input files, arguments and output. DIR stands for the directory of the input.
APPS = {
    "grep": ({"a": "one\ntwo\n"}, ["pattern=tw"], "DIR/a\t2\ttwo\n"),
    "index": ({"a": "x y\n", "b": "y\n"}, [], "x\tDIR/a\ny\tDIR/a\tDIR/b\n"),
    "join": ({"left": "1\tann\n2\tbob\n", "right": "2\toslo\n"}, [], "2\tbob\toslo\n"),
    "sort": ({"a": "b\na\nb\n"}, [], "a\nb\nb\n"),
    "top": ({"a": "x\t1\ny\t10\nz\t2\n"}, ["count=2"], "\ty\t10\n\tz\t2\n"),
    "weblog": ({"a": LOG_LINE * 2}, [], "/a\t200\t2\t14\n"),
    "wordcount": ({"a": "the cat, the end\n"}, [], "cat\t1\nend\t1\nthe\t2\n"),
}


def test_the_apps_write_the_right_output(release, tmp_path):
    assert {app.stem for app in release.glob("apps/*.py")} == set(APPS)
    for app, (files, arguments, expected) in APPS.items():
        folder = tmp_path / app
        folder.mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)

        output = tmp_path / f"{app}-output"
        options = [f"--app={release}/apps/{app}.py", f"--input={folder}/*", f"--output={output}"]
        options += [f"--arg={argument}" for argument in arguments]
        answers = []
        assert map_reduce([*options, "--json"], answers.append) == 0, answers
        assert json.loads(answers[0])["warnings"] == []
        (part,) = output.glob("part-*")
        assert part.read_text() == expected.replace("DIR", str(folder))


LOAD_STARTER = """
import pathlib, runpy, sys
from faultline.course import lab_contract

lab_contract.normalize(pathlib.Path())
lab_contract.configure(pathlib.Path(), lab_contract.Settings("*.txt", files=1, normal_workers=1))
solution = getattr(lab_contract, sys.argv[1])()
solution.load()
solution.worker_class()
assert "grade" in runpy.run_path("fabfile.py")["namespace"].task_names
"""


@pytest.mark.parametrize(
    ("starter", "contract"),
    [("labs/starter", "SingleServerSolution"), ("labs/lab5/starter", "ReplicatedSolution")],
)
def test_the_starters_load_under_the_lab_contract(release, starter, contract):
    run(sys.executable, "-c", LOAD_STARTER, contract, cwd=release / starter)
