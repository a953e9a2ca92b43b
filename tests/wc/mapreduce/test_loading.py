"""Loading apps, including those that follow the conventions of other frameworks."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.netns import CHECKOUT
from tests.wc.mapreduce.project import MAP, REDUCE, run, write
from tests.wc.mapreduce.shipped_app import hash_with_seed_zero
from wc.mapreduce.apps import app_environment
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.job import MapReduceJob


@pytest.mark.parametrize(
    ("function", "body"),
    [
        ("reduce", "return 'a,b'"),
        ("reduce", "return key, sum(value)"),
        ("reduce", "return sum(value)"),
        ("reduce", "return {'total': 1}"),
        ("reduce", "yield 1; return 0"),
        ("combine", "return b'ab'"),
        ("map", "return 'ab', 'cd'"),
        ("map", "return key, (1, 2)"),
        ("map", "return tuple([('a', 1)])"),
        ("map", "yield 'a', 1; return key, 1"),
    ],
)
def test_an_app_is_refused_if_it_returns_a_single_result_instead_of_yielding_it(
    tmp_path, function, body
):
    """The mistake is in the app, not in a record, so --skip-bad-records must not hide it."""
    source = f"{MAP}{REDUCE}def {function}(key, value):\n    if not key: return []\n    {body}"
    message = run(tmp_path, source, "--skip-bad-records", "5", code=1)
    assert message.startswith(f"{tmp_path}/app.py, line 5: {function}() returned")
    assert "yield" in message


@pytest.mark.parametrize("result", ["pairs", "iter(pairs)", "dict(pairs).items()"])
def test_the_map_and_reduce_functions_may_return_a_collection_instead_of_yielding(tmp_path, result):
    source = (
        f"def map(place, line):\n    pairs = [('a', 1), ('b', 2)]\n    return {result}\n"
        "reduce = lambda key, values: [sum(values)]"
    )
    assert run(tmp_path, source) == "a\t1\nb\t2\n"


def test_an_app_can_call_the_builtin_map_even_if_it_defines_its_own(tmp_path):
    source = f"{MAP}def reduce(key, values): yield ','.join(map(str, values))"
    assert run(tmp_path, source, text="a\na\n") == "a\t1,1\n"


def test_an_argument_is_refused_if_it_is_the_relative_path_of_an_undeclared_file(tmp_path):
    write(tmp_path, {"stop": "", "declared": ""})
    source = f"files = ['declared']\narguments = dict(a='', b='')\n{MAP}{REDUCE}"
    message = run(tmp_path, source, "--arg=b=declared", "--arg=a=stop", code=1)
    assert f"{tmp_path}/stop, which its `files` does not list" in message


@pytest.mark.parametrize("module", ["random", "msgspec", "wc"])
def test_an_app_is_refused_if_a_local_module_is_shadowed_by_a_faultline_import(tmp_path, module):
    write(tmp_path, {f"{module}.py": "", "json.py": "", "mine.py": f"import {module}"})
    message = run(tmp_path, f"import mine\n{MAP}{REDUCE}", code=1)
    assert f"instead of {tmp_path}/{module}.py" in message


def test_an_app_is_refused_if_it_and_faultline_need_different_versions_of_a_package(tmp_path):
    write(tmp_path, {"site/msgspec-0.1.dist-info/METADATA": "Name: msgspec\nVersion: 0.1\n"})
    source = f"pip = ['msgspec==0.1']\n{MAP}{REDUCE}"
    assert "instead of 0.1" in run(tmp_path, source, "--packages=site", code=1)


def test_an_argument_is_refused_if_it_could_refer_to_two_different_files(tmp_path):
    write(tmp_path, {"stop": "mine", "src/stop": "default"})
    source = f"files = ['stop']\narguments = dict(stop='')\n{MAP}{REDUCE}"
    assert "absolute" in run(tmp_path, source, "--arg", "stop=stop", app="src/app.py", code=2)


def test_a_two_letter_string_is_not_mistaken_for_a_key_value_pair(tmp_path):
    source = "def map(place, line): yield line\ndef reduce(key, values): yield from values"
    assert "yield key, value" in run(tmp_path, source, text="NY\n", code=1)


@pytest.mark.parametrize("engine", ["sequential", "processes"])
def test_a_job_is_not_affected_by_the_hash_seed_or_by_unrelated_files(tmp_path, engine):
    """faultline imports the standard `random` module, although there is a random.py here."""
    source = f"from helper import map\n{REDUCE}"
    helper = "def map(place, line): yield hash(line), 1"
    write(tmp_path, {"app.py": source, "helper.py": helper, "random.py": "1 / 0", "in": "a"})
    words = [sys.executable, "-m", "wc.mapreduce", "--engine", engine]
    words += ["--app", "app.py", "--input", "in", "--output", "out"]
    variables = os.environ | {"PYTHONPATH": str(CHECKOUT), "PYTHONHASHSEED": "random"}
    subprocess.run(words, cwd=tmp_path, env=variables, check=True)
    assert (tmp_path / "out/part-00000").read_text() == f"{hash_with_seed_zero('a')}\t1\n"


@pytest.mark.parametrize("name", ["cgroups", "http"])
def test_an_app_can_import_its_own_module_instead_of_an_installed_one(tmp_path, name):
    app, module = f"from {name} import map\n{REDUCE}", "def map(place, line): yield 'mine', 1"
    write(tmp_path, {"app.py": app, f"{name}.py": module, "in": "a"})
    words = [sys.executable, "-m", "wc.mapreduce", "--engine", "processes"]
    words += ["--app", "app.py", "--input", "in", "--output", "out"]
    subprocess.run(words, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(CHECKOUT)}, check=True)
    assert (tmp_path / "out/part-00000").read_text() == "mine\t1\n"


def test_an_app_runs_in_a_copy_of_its_directory_if_it_declares_files(tmp_path):
    """The copy contains only the files that the app declares."""
    files = {"data/x": "", "lib/__init__.py": "def f(n):\n return 1 // int(n)", "stop": "", "y": ""}
    write(tmp_path / "src", files)
    source = f"""
import glob, os, lib
files = ["data", "lib", "stop"]
open("stop").close()
def map(place, line):
    assert os.path.samefile(os.path.dirname(__file__), ".")
    yield tuple(sorted(glob.glob("[a-z]*") + glob.glob("data/*"))), lib.f(line)
{REDUCE}"""
    found = run(tmp_path, source, app="src/app.py", text="1")
    assert found.split() == ["app.py", "data", "data/x", "lib", "stop", "1"]
    # The error message refers to the original file rather than the copy.
    message = run(tmp_path, source, app="src/app.py", text="0", output="failed", code=1)
    assert message.startswith(f"{tmp_path}/src/lib/__init__.py, line 2: map() failed")


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("import helper", "helper.py"),
        ("try: import helper\nexcept ImportError: pass", "helper.py"),
        ("open('stop.txt')", "stop.txt"),
        ("os.path.exists('stop.txt')", "stop.txt"),
        ("try: open('stop.txt')\nexcept: pass", "stop.txt"),
        ("glob.glob('*.txt')", "stop.txt"),
        ("os.access('stop.txt', os.R_OK) and open", "stop.txt"),
        ("os.path.exists('in')", "/in,"),
        ("os.path.isfile(os.path.join('data', 'b'))", "data/b"),
        ("glob.glob('data/*')", "data/b"),
        ("os.listdir('data')", "data/b"),
    ],
)
def test_an_app_fails_if_it_uses_a_file_that_is_not_in_its_list(tmp_path, code, name):
    write(tmp_path, {"helper.py": "", "stop.txt": "", "data/a": "", "data/b": ""})
    source = f"import glob, os\nfiles = ['data/a']\n{code}\n{MAP}{REDUCE}"
    message = run(tmp_path, source, code=1)
    assert name in message
    assert "`files = [" in message


@pytest.mark.parametrize(
    "code", ["glob.glob('data/*.txt')", "open('data/a.txt'), 'in'", "OSError, 'words'"]
)
def test_an_app_may_mention_a_file_that_it_does_not_use(tmp_path, code):
    write(tmp_path, {"notes.txt": "", "data/a.txt": "", "words/part-00000": ""})
    assert run(tmp_path, f"import glob\nfiles = ['data']\n{code}\n{MAP}{REDUCE}") == "a\t1\n"


@pytest.mark.parametrize("code", ["import no_such_module", "open('stop')"])
def test_a_record_is_not_skipped_because_the_app_lacks_a_module_or_a_file(tmp_path, code):
    write(tmp_path, {"stop": ""})
    source = f"files = ['in']\ndef map(p, line):\n if line == 'b': {code}\n yield line, 1\n{REDUCE}"
    assert "`files = [" in run(tmp_path, source, "--skip-bad-records=5", text="a\nb\n", code=1)


@pytest.mark.parametrize(
    ("declaration", "reason"),
    [
        ("files = ['typo']", "typo does not exist"),
        ("files = ['../in']", "outside the app's directory"),
        ("files = 'in'", "literal list"),
        ("files = ['statistics.py']", "Rename it"),
        ("pip = ['--index-url=x']", "package name"),
        ("pip = ['pytest', 'no-such-package']", "not installed: no-such-package."),
    ],
)
def test_an_app_is_refused_if_it_declares_invalid_files_or_packages(tmp_path, declaration, reason):
    write(tmp_path, {"statistics.py": ""})
    assert reason in run(tmp_path, f"{declaration}\n{MAP}{REDUCE}", code=1)


def test_an_error_points_to_the_failing_module_even_if_it_is_outside_the_app_directory(tmp_path):
    write(tmp_path, {"parsing.py": "def map(place, line):\n    yield int(line), 1"})
    message = run(tmp_path, f"from parsing import map\n{REDUCE}", app="src/app.py", code=1)
    assert message.startswith(f"{tmp_path}/parsing.py, line 2: map() failed")


def test_an_app_may_use_the_names_of_settings_for_its_own_variables(tmp_path):
    source = f"files = ['left']\npip = 0.5\ndef map(place, line): yield files[0], pip\n{REDUCE}"
    assert run(tmp_path, source) == "left\t0.5\n"


def test_the_versions_and_extras_of_required_packages_are_checked(tmp_path, monkeypatch):
    metadata = "Name: demo\nVersion: 2.0\nRequires-Dist: no-such-package; extra == 'fast'\n"
    write(tmp_path, {"demo-2.0.dist-info/METADATA": metadata})
    monkeypatch.syspath_prepend(tmp_path)
    assert app_environment.missing_packages(["Demo>=2", "demo<2", "demo[fast]"]) == [
        "demo<2",
        "demo[fast]",
    ]


def test_the_error_explains_how_to_declare_a_file_that_is_missing_on_a_worker(tmp_path):
    """The app does not fail if the file is missing, so it could silently give a wrong result."""
    text = "from pathlib import Path\nSTOP = (Path(__file__).parent / 'data' / 'stop').exists()\n"
    write(tmp_path, {"app.py": text + MAP + REDUCE, "data/stop": ""})
    app = AppSource.read(f"{tmp_path}/app.py")
    job = MapReduceJob(app.path, app.text, {}, "", {}, 1, tmp_path, workspace=app.workspace({}))
    shutil.rmtree(tmp_path / "data")
    with app_environment.restored():
        assert 'files = ["data"]' in job.problem()
