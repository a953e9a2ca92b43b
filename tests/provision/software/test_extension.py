"""Building the C extensions, with a script in place of the compiler."""

import os
import platform
import subprocess

import psutil
import pytest

from provision.software import extension
from tests.support.netns import poll

#: A compiler that creates an empty output file.
COMPILER = '#!/bin/sh\nwhile [ $# != 0 ]; do [ "$1" != -o ] || : >"$2"; shift; done\n'
#: A compiler that records its PID and then hangs.
HANGING_COMPILER = '#!/bin/sh\n[ "$1" != --version ] || exit\necho $$ >"$0.pid"\nexec sleep 600\n'


@pytest.fixture
def compiler(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.delenv("CC", raising=False)
    (tmp_path / "cc").touch(mode=0o755)
    return tmp_path / "cc"


def test_architectures_that_share_a_cache_get_separate_builds(compiler, monkeypatch):
    compiler.write_text(COMPILER)
    first_build = extension.build()
    assert extension.build() == first_build

    monkeypatch.setattr(platform, "machine", lambda: "another")
    assert extension.build() != first_build


def test_a_build_that_times_out_stops_its_compiler(compiler, monkeypatch):
    compiler.write_text(HANGING_COMPILER)
    pid_file = compiler.with_suffix(".pid")
    communicate = subprocess.Popen.communicate

    def time_out_once_the_compiler_runs(process, input=None, timeout=None):
        if timeout == extension.BUILD_SECONDS:
            poll(lambda: pid_file.exists() and pid_file.read_text())
            timeout = 0
        return communicate(process, input, timeout)

    monkeypatch.setattr(subprocess.Popen, "communicate", time_out_once_the_compiler_runs)
    with pytest.raises(extension.CannotBuild, match="timed out"):
        extension.build()
    poll(lambda: not is_running(int(pid_file.read_text())))


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
