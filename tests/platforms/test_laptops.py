"""On macOS and Windows, which these tests only simulate, the first error gives the next step."""

import os
import subprocess
import sys

import pytest

from tests.netns import CHECKOUT

GUIDE = "docs/how-to/laptops.md"
#: Makes faultline see Windows, which has no fcntl. Fabric is imported first, because it does work.
ON_WINDOWS = "import fabric.main, runpy, sys; sys.platform = 'win32'; sys.modules['fcntl'] = None"


def run(command, **variables):
    environment = os.environ | variables
    return subprocess.run(
        command, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize("script", ["scripts/quickstart", "scripts/test"])
@pytest.mark.parametrize(
    ("system", "advice"), [("Darwin", "dev container"), ("MINGW64_NT-10.0", "`wsl --install`")]
)
def test_a_script_says_how_to_get_linux(script, system, advice, tmp_path):
    (tmp_path / "uname").write_text(f"#!/bin/sh\necho {system}\n")
    (tmp_path / "uname").chmod(0o755)

    done = run([script], PATH=f"{tmp_path}:{os.environ['PATH']}")
    assert (done.returncode, done.stdout) == (2, "")
    assert advice in done.stderr
    assert GUIDE in done.stderr
    assert (CHECKOUT / GUIDE).exists()


@pytest.mark.parametrize(
    ("statement", "exit_code"),
    [
        ("runpy.run_module('faultline', run_name='__main__')", 2),
        ("runpy.run_path('fabfile.py')", 2),
        ("from faultline import Cluster", 1),
        ("from faultline import History", 1),
    ],
)
def test_faultline_suggests_wsl_on_windows(statement, exit_code):
    done = run([sys.executable, "-c", f"{ON_WINDOWS}; {statement}"])
    assert done.returncode == exit_code
    assert "`wsl --install`" in done.stderr.splitlines()[-1]
