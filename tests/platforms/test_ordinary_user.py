"""A user who has neither root nor user namespaces gets the right grades with --no-sandbox."""

import csv
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, WORDS
from faultline_common.reporting.result import Listener
from provision.software.cache import cache
from tests.course.grader.planted import SEARCH_SECONDS
from tests.end_to_end.test_without_root import IN_CHROOT, script_to_expose
from tests.platforms.confinement import OFFLINE, beside_a_bystander
from tests.platforms.expected_grades import NOT_RUN, SOLUTIONS
from tests.runner.large import large
from tests.runner.machine import require_root
from tests.support.netns import CHECKOUT

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3600), large]

STUDENT = 50000
AS_STUDENT = ("setpriv", f"--reuid={STUDENT}", f"--regid={STUDENT}", "--clear-groups")
FAULTLINE = Path(sys.executable).with_name("faultline")


@pytest.fixture(scope="module")
def home():
    """The student's home directory, with the course's packages already in its cache."""
    require_root()
    environment = with_greenlet(prepare(), Listener())
    with TemporaryDirectory(dir="/var/tmp") as name:
        for installed in (environment.python, environment.greenlet):
            virtualenv = Path(*Path(installed).relative_to(cache()).parts[:2])
            copy = Path(name, ".cache/faultline", virtualenv)
            shutil.copytree(cache() / virtualenv, copy, symlinks=True)
        yield Path(name)


def run_as_student(script, home):
    """Run a script offline, in a PID namespace in which it can only harm its own processes."""
    subprocess.run(["chown", "-Rh", f"{STUDENT}:{STUDENT}", home], check=True)
    unshare = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
    expose_checkout = ("bash", "-ec", f'{script_to_expose(CHECKOUT)}\n"$@"; exit', "bash")
    prefix = (*OFFLINE, *unshare, *expose_checkout, *IN_CHROOT, *AS_STUDENT)
    return subprocess.run(
        [*prefix, "bash", "-ec", f"cd; {script}"],
        env={"HOME": str(home), "PATH": os.environ["PATH"]},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


def exit_code_for(results):
    if "wrong" in results.values():
        return 1
    return 2 if NOT_RUN in results.values() else 0


@pytest.mark.parametrize("name", SOLUTIONS)
def test_an_ordinary_user_gets_the_right_grade(home, name):
    solution = SOLUTIONS[name]
    solution.write(home / name)

    options = f"{solution.options} --runs 1 --timeout {SEARCH_SECONDS} --output {name}-grades"
    grade = f"'{FAULTLINE}' grade {name} --no-sandbox {options}"
    done = run_as_student(beside_a_bystander(grade), home)
    assert done.returncode == exit_code_for(solution.results), done.stdout

    with (home / f"{name}-grades/grades.csv").open(encoding="utf-8-sig") as file:
        (row,) = csv.DictReader(file)
    results = {test: row[test] for test in (WORDS, *LAB_TESTS) if test in row}
    solution.check(results, row["cause"])
