"""The main process of a driver or worker, which keeps a child running the current job and code."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import sys
import sysconfig
import tarfile
import threading
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import NamedTuple, NoReturn
from zlib import crc32

from faultline.course import lab_contract
from faultline.course.solution.host import job_parts, mistakes, process_patches
from faultline.course.solution.host.calls import Calls, calls_for, configure
from faultline.course.solution.host.program_settings import Program
from faultline.course.solution.host.records import PLAN, RUNNING
from faultline_common import monotonic_waits

POLL_SECONDS = 0.05
#: How long to wait before replacing a child that has failed.
RETRY_SECONDS = 1.0
PROGRAM = Program(**json.loads(Path("settings.json").read_bytes()))


class Assignment(NamedTuple):
    """The job and the version of the solution that a child runs."""

    plan_written_ns: int
    code: Path


class Keeper:
    """Keeps one child process running this program's part of the current job."""

    def __init__(self) -> None:
        self._child: int | None = None
        self._assignment: Assignment | None = None
        self._retry_at = 0.0

    def step(self) -> None:
        """Replace the child if the job or the code has changed, or if it has failed."""
        assignment = _current_assignment()
        if assignment != self._assignment:
            self._kill_child()
            self._assignment = assignment
            self._retry_at = 0.0
        elif self._child and _has_exited(self._child):
            self._kill_child()
            self._retry_at = time.monotonic() + RETRY_SECONDS

        if assignment and not self._child and time.monotonic() > self._retry_at:
            self._start_child()

    def _start_child(self) -> None:
        child = os.fork()
        # Both processes create the group, so that it exists whichever of them runs first.
        os.setpgid(child, child)
        if not child:
            _run_job()
        self._child = child

    def _kill_child(self) -> None:
        """Kill the child along with the workers that it has forked."""
        if self._child:
            os.killpg(self._child, signal.SIGKILL)
            os.waitpid(self._child, 0)
        self._child = None


def _current_assignment() -> Assignment | None:
    """Return what a child should be running, or None if there is no job or no code."""
    try:
        code = PROGRAM.latest_code.resolve(strict=True)
        return Assignment(Path(PROGRAM.jobs, PLAN).stat().st_mtime_ns, code)
    except FileNotFoundError:
        return None


def _has_exited(child: int) -> bool:
    """Check on a child without reaping it, so that its ID still names its process group."""
    return os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def _run_job() -> NoReturn:
    """Run this program's part of the job in a new child, and report the exception that ends it."""
    child_pid = os.getpid()
    calls: Calls | None = None

    def report(error: BaseException | None) -> None:
        if error and not isinstance(error, SystemExit):
            doing = calls.solution.doing if calls else ""
            PROGRAM.note("problem", mistakes.describe(error, doing))

    threading.excepthook = lambda raised: report(raised.exc_value)
    try:
        fcntl.flock(os.open(Path(PROGRAM.jobs, RUNNING), os.O_RDONLY), fcntl.LOCK_SH)
        if plan := PROGRAM.current_plan():
            configure(PROGRAM, PROGRAM.code, plan)
            calls = calls_for(PROGRAM)
            part = job_parts.Driver if PROGRAM.is_driver else job_parts.Worker
            part(PROGRAM, plan, calls).run()
    except SystemExit as exiting:
        is_forked_worker = os.getpid() != child_pid  # those from os.fork() also end up here
        if is_forked_worker and not exiting.code:
            os._exit(0)
    except BaseException as error:
        report(error)
    os._exit(1)


class CodeUpdater:
    """Installs the solution whenever `fab provision` has replaced its archive."""

    def __init__(self) -> None:
        self._archive_written_ns = 0

    def step(self) -> None:
        written_ns = os.stat(PROGRAM.archive).st_mtime_ns
        if written_ns != self._archive_written_ns:
            with open("install.lock", "a") as lock:  # each connection has a copy of this object
                fcntl.flock(lock, fcntl.LOCK_EX)
                _install(Path(PROGRAM.archive))
            self._archive_written_ns = written_ns


def _install(archive: Path) -> None:
    """Unpack the solution into a new directory, and switch the driver and its workers to it."""
    folder = Path(f"{mistakes.CODE_PREFIX}{crc32(archive.read_bytes()):08x}")
    if PROGRAM.latest_code != folder.resolve():
        _unpack(archive, folder)
        next_link = Path("next")
        next_link.unlink(missing_ok=True)
        next_link.symlink_to(folder)
        next_link.replace("code")

    for old_folder in set(Path().glob(f"{mistakes.CODE_PREFIX}*")) - {folder}:
        shutil.rmtree(old_folder, ignore_errors=True)  # a worker may still be writing notes


def _unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extraction_filter = lambda member, _: member  # we packed it ourselves
        tar.extractall(folder)  # noqa: S202
    (folder / ".notes").mkdir(exist_ok=True)

    lab_contract.normalize(folder)
    configure(PROGRAM, folder, plan=None)  # so that the code can be checked before the first job


def _import_hosts_msgspec() -> None:
    """Borrow msgspec from the host's environment, because the solution's only has its packages."""
    environment = str(Path(PROGRAM.archive).parents[1] / "env")
    sys.path.append(sysconfig.get_path("platlib", "venv", {"platbase": environment}))
    import_module("msgspec")
    sys.path.pop()


def main() -> NoReturn:
    # Patch the libraries and import pandas once, instead of in every child.
    process_patches.behave_as_in_the_grader(PROGRAM)
    process_patches.use_host_name(PROGRAM)
    monotonic_waits.install()

    server = None
    updater = CodeUpdater()
    if PROGRAM.is_driver:
        _import_hosts_msgspec()
        from faultline.course.solution.host.server import Server  # noqa: PLC0415 - needs msgspec

        server = Server(PROGRAM, updater.step)
        server.timeout = POLL_SECONDS
        updater.step()

    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # or every process would start a thread for each core
    with suppress(ImportError):
        import_module("pandas")

    keeper = Keeper()
    while True:
        keeper.step()
        if server:
            server.handle_request()
            server.collect_children()
            updater.step()
        else:
            time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main()
