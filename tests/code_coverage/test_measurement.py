"""The probe measures what coverage.py would, in processes that coverage.py cannot follow."""

import shutil
import subprocess
import sys

import pytest
from coverage import CoverageData

from tests.code_coverage.measurement import measure
from tests.runner.machine import needs_namespaces

pytestmark = [pytest.mark.cluster, needs_namespaces]

PROGRAM = """
import os, threading

def sign(number):
    if number < 0:
        return -1
    if number > 0:
        return 1
    return 0

thread = threading.Thread(target=sign, args=(-5,))
thread.start()
thread.join()
if os.fork() == 0:
    sign(5)
    os._exit(0)
os.wait()
raise SystemExit(3)
"""


def arcs_according_to_coverage(program):
    folder = program.parent
    (folder / ".coveragerc").write_text("[run]\nbranch=1\nparallel=1\npatch=_exit\ncore=ctrace\n")
    subprocess.run([sys.executable, "-m", "coverage", "run", program], cwd=folder, check=False)
    subprocess.run([sys.executable, "-m", "coverage", "combine"], cwd=folder, check=True)
    data = CoverageData(folder / ".coverage")
    data.read()
    return set(data.arcs(str(program)))


def test_an_isolated_copy_of_a_program_is_measured_like_the_original(tmp_path, capfd):
    original = tmp_path / "program.py"
    original.write_text(PROGRAM)
    copy = shutil.copy(original, tmp_path / "elsewhere.py")

    command = ["unshare", "--net", "env", "-i", sys._base_executable, "-I", copy]
    measurement = measure(command, [original])

    assert measurement.exit_code == 3
    assert capfd.readouterr().err == ""
    assert measurement.arcs_by_path == {str(original): arcs_according_to_coverage(original)}


#: Prints the weak references to a thread's main greenlet.
WEAK_REFERENCES = """
import greenlet, threading, weakref

threading.Thread(target=lambda: print(weakref.getweakrefs(greenlet.getcurrent()))).start()
"""


def test_tracing_adds_no_callback_to_the_end_of_a_thread(capfd):
    """A callback can hang the process. See `current_stack` in probe.py."""
    measure([sys.executable, "-c", WEAK_REFERENCES], [])
    assert capfd.readouterr().out == "[]\n"
