"""On macOS, Windows and Alpine, which these tests simulate, the first error gives the next step."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.netns import CHECKOUT

GUIDE = "docs/how-to/laptops.md"
#: Makes faultline see Windows, which has no fcntl. Fabric is imported first, because it does work.
ON_WINDOWS = "import fabric.main, runpy, sys; sys.platform = 'win32'; sys.modules['fcntl'] = None"
#: Every script that can install something.
SCRIPTS = sorted(
    f"scripts/{path.name}"
    for path in (CHECKOUT / "scripts").iterdir()
    if path.is_file() and '/setup.sh"' in path.read_text()
)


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


@pytest.fixture
def alpine(tmp_path):
    """A directory for PATH with Alpine's ldd and realpath, and no package manager."""
    for name in ("dirname", "uname"):
        (tmp_path / name).symlink_to(shutil.which(name))
    for name, error in (("ldd", "musl libc (x86_64)"), ("realpath", "realpath: -ms: No such file")):
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{error}' >&2; exit 1\n")
        (tmp_path / name).chmod(0o755)
    return tmp_path


@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize("has_bash", [False, True])
def test_a_script_says_that_alpine_lacks_glibc(script, has_bash, alpine):
    if has_bash:
        (alpine / "bash").symlink_to(shutil.which("bash"))
    arguments = ["status"] if script == "scripts/vms" else []

    done = run([script, *arguments], PATH=str(alpine))
    assert (done.returncode, done.stdout) == (2, "")
    (error,) = done.stderr.splitlines()
    assert all(fact in error for fact in ("glibc", "Alpine", GUIDE))


def test_a_script_asks_for_coreutils_on_a_system_with_busybox_and_glibc(alpine):
    (alpine / "bash").symlink_to(shutil.which("bash"))
    (alpine / "ldd").write_text("#!/bin/sh\necho 'ldd (GNU libc) 2.41'\n")

    done = run(["scripts/quickstart"], PATH=str(alpine))
    assert (done.returncode, done.stdout) == (2, "")
    assert "coreutils" in done.stderr


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_script_keeps_its_arguments_whichever_shell_sh_is(shell, tmp_path):
    """On Fedora, sh is bash in its POSIX mode."""
    (tmp_path / "sh").symlink_to(shutil.which(shell))
    shutil.copy(CHECKOUT / "scripts/use_bash.sh", tmp_path)
    script = tmp_path / "my script"
    script.write_text('. "$(dirname "$0")/use_bash.sh"\nprintf "%s," "${BASH##*/}" "$@"\n')

    assert run([tmp_path / "sh", script, "two words", ""]).stdout == "bash,two words,,"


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
