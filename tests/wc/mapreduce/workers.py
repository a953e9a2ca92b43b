"""Helpers for tests whose tasks run on workers that do not have faultline installed."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil

from tests.support.netns import CHECKOUT, poll
from tests.wc.mapreduce import project
from tests.wc.mapreduce.shipped_app import hash_with_seed_zero

#: An app that converts words with helper.py and counts them. Each output row also describes the
#: process that wrote it.
APP = """\
import os, sys
import helper
files = ["helper.py", "suffix.txt"]
def map(place, line):
    yield helper.convert(line) + open("suffix.txt").read(), 1
def reduce(word, counts):
    yield sum(counts), hash("a"), sys.prefix, int(__file__.startswith(os.environ["WORKER_HOME"]))
"""
#: The template for helper.py. The first call to is_first_call() saves the PID in `task-pid`.
HELPER = """\
import os, signal, time

def is_first_call():
    try:
        os.symlink(str(os.getpid()), "{directory}/task-pid")
    except FileExistsError:
        return False
    return True

def hang_once():
    if is_first_call():
        time.sleep(3600)

def kill_worker_once():
    if is_first_call():
        os.kill(os.getppid(), signal.SIGKILL)
        time.sleep(3600)

def convert(word):
    return {convert}
"""
#: A module that kills the worker the first time that a task opens `kill.txt`. The worker is the
#: task's ancestor of the given generation: 1 on Dask, or 3 for a Spark executor.
KILLER = """\
import os, sys, time

def on_event(event, arguments):
    if event == "open" and str(arguments[0]).endswith("/kill.txt"):
        try:
            os.symlink(str(os.getpid()), "{directory}/task-pid")
        except FileExistsError:
            return
        import psutil
        psutil.Process().parents()[{generation} - 1].kill()
        time.sleep(3600)

sys.addaudithook(on_event)
"""


@contextmanager
def killer(worker_venv: Path, directory: Path, generation: int) -> Iterator[None]:
    """Install KILLER in the processes that start during the block."""
    (packages,) = worker_venv.glob("lib/*/site-packages")
    (packages / "killer.py").write_text(KILLER.format(directory=directory, generation=generation))
    (packages / "killer.pth").write_text("import killer")
    try:
        yield
    finally:
        (packages / "killer.pth").unlink()


def create_venv(path: Path) -> Path:
    """Create a venv with faultline's dependencies, and return its site-packages directory.

    The venv has a decoy `wc` module, which exits if a task imports it.
    """
    venv.create(path, symlinks=True)
    (packages,) = path.glob("lib/*/site-packages")
    for package in Path(sysconfig.get_path("purelib")).iterdir():
        if not re.search(r"faultline|^wc$|\.pth$", package.name):
            (packages / package.name).symlink_to(package)
    (packages / "wc.py").write_text("raise SystemExit('This is an old faultline.')")
    return packages


def write_app(directory: Path, convert: str, text: str) -> None:
    """Write the app and its input, next to some modules that must never be imported."""
    decoys = dict.fromkeys(("random.py", "dask.py", "pyspark.py"), "raise SystemExit('Shadowed.')")
    helper = HELPER.format(directory=directory, convert=convert)
    files = {"wc.py": APP, "helper.py": helper, "suffix.txt": "!", "in": text}
    project.write(directory, decoys | files)


def run_app(directory: Path, convert: str, text: str, *options: str, code: int = 0) -> str:
    """Run the app from this process, and return its output or its error message."""
    write_app(directory, convert, text)
    return project.run(directory, APP, *options, app="wc.py", text=text, code=code)


def expected_output(counts: dict[str, int], worker_venv: Path) -> str:
    """Return the output that APP should produce on a worker.

    Each row shows that the task used hash seed 0, ran in ``worker_venv``, and loaded the app from
    the worker's home directory.
    """
    process = f"{hash_with_seed_zero('a')}\t{worker_venv}\t1"
    return "".join(f"{word}!\t{count}\t{process}\n" for word, count in counts.items())


class BackgroundJob:
    """Runs the app with `python -m wc.mapreduce`, and kills that command when the block ends."""

    def __init__(self, directory: Path, convert: str, text: str, *options: str) -> None:
        write_app(directory, convert, text)
        self.directory = directory
        command = [sys.executable, "-P", "-m", "wc.mapreduce", *options]
        command += ["--app", "wc.py", "--input", "in", "--output", "out"]
        variables = {"PYTHONPATH": str(CHECKOUT), "PYTHONHASHSEED": "0", "TMPDIR": str(directory)}
        with (directory / "log").open("w") as log:
            self.process = subprocess.Popen(
                command, cwd=directory, env=os.environ | variables, stdout=log, stderr=log
            )

    def __enter__(self) -> BackgroundJob:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def wait_for_task(self) -> int:
        """Wait until a task calls hang_once(), and return the task's PID."""
        poll(lambda: (self.directory / "task-pid").is_symlink() or self.process.poll() is not None)
        assert self.process.poll() is None, self.log
        return first_task(self.directory)

    def finish(self, code: int = 0) -> None:
        assert self.process.wait(240) == code, self.log


def first_task(directory: Path) -> int:
    """Return the PID of the first task that called hang_once() or kill_worker_once()."""
    return int(os.readlink(directory / "task-pid"))


def has_exited(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def has_app_files(worker_home: Path) -> bool:
    # Unlike Path.rglob(), os.walk() tolerates directories that are being deleted.
    return any("helper.py" in files for _, _, files in os.walk(worker_home))
