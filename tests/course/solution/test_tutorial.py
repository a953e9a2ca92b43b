"""An ordinary user can follow the lab 5 tutorial with an installed package."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline_common.reporting.result import Listener
from provision.software import pip_bundles
from provision.software.cache import cache
from provision.software.course_packages import course_packages
from provision.software.wheels import Platform
from tests.docs.blocks import matches, tutorial_steps
from tests.end_to_end.test_without_root import student  # noqa: F401
from tests.provision.software.test_packaging import wheel  # noqa: F401
from tests.runner.large import large
from tests.support.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap"), pytest.mark.timeout(900)]

PAGE = "docs/tutorials/break-your-crdt.md"
#: The commands that fail in the tutorial, because the solution is unfinished or wrong.
FAILING = ("NotImplementedError", "more than once", "invalid:", "Replay this schedule")
#: The packages that the grader's sandbox imports. It could not follow a link to them.
SANDBOX_PACKAGES = ("async_timeout", "msgspec", "psutil", "redis")


def install(user, package):
    """Install the wheel for the student, with the packages that the tests already have."""
    shutil.copytree(CHECKOUT / "labs", user.home / "faultline/labs", dirs_exist_ok=True)
    environment = user.home / "labs"
    base = Path(sys.base_prefix, "bin", f"python3.{sys.version_info.minor}")
    subprocess.run([base, "-m", "venv", "--without-pip", environment], check=True)
    pip = (sys.executable, "-m", "pip", "--python", environment / "bin/python", "install")
    subprocess.run([*pip, "--quiet", "--no-compile", "--no-deps", package], check=True)
    (site,) = environment.glob("lib/python*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if path.name in SANDBOX_PACKAGES:
            shutil.copytree(path, site / path.name)
        elif "faultline" not in path.name and not (site / path.name).exists():
            (site / path.name).symlink_to(path)
    fab = Path(shutil.copy(Path(sys.executable).with_name("fab"), environment / "bin"))
    fab.write_text(f"#!{environment}/bin/python\n" + fab.read_text().partition("\n")[2])
    python = sys.version_info[:3]
    pip_bundles.bundle(course_packages(python), Platform(python, os.uname().machine))
    with_greenlet(prepare(), Listener())
    for path in (*cache().glob("wheels/pip-*"), *cache().glob("labs/" + "[0-9a-f]" * 16)):
        (copy := user.home / ".cache/faultline" / path.relative_to(cache())).parent.mkdir(
            exist_ok=True
        )
        subprocess.run(["cp", "-aT", path, copy], check=True)
    subprocess.run(["chown", "-Rh", f"{user.name}:", user.home], check=True)


@large
def test_a_student_watches_a_first_attempt_count_files_twice(student, wheel):  # noqa: F811
    install(student, wheel)
    for step in tutorial_steps(PAGE, (CHECKOUT / PAGE).read_text()):
        code = int(any(text in step.output for text in FAILING))
        enter = "cd ~/faultline; [ ! -d my-work/lab5 ] || cd my-work/lab5"
        script = f". ~/labs/bin/activate; {enter}\n{step.script}"
        printed = student.run(script, code)
        assert matches(printed, step.output), f"{step.location}\n{printed}"
        assert "Traceback" not in printed
    poll(lambda: not student.has_processes())
