"""The main process of a driver or worker, which keeps a child running the current job and code."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import socketserver
import tarfile
import threading
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn
from zlib import crc32

from faultline.course.solution.host import job_parts, mistakes
from faultline.course.solution.host.calls import calls_for, grader_driver
from faultline.course.solution.host.program_settings import Site
from faultline.course.solution.host.records import PLAN, RUNNING, read_plan
from faultline.course.solution.host.requests import Requests

POLL_SECONDS, RETRY_SECONDS = 0.05, 1.0
SITE = Site(**json.loads(Path("settings.json").read_bytes()))


class Keeper:
    def __init__(self) -> None:
        self._child, self._retry_at, self._running = 0, 0.0, (0, Path())

    def step(self) -> None:
        """Replace the child if the job or the code has changed, or if it has failed."""
        wanted = 0, Path()
        with suppress(FileNotFoundError):
            code = SITE.latest_code.resolve(strict=True)
            wanted = Path(SITE.jobs, PLAN).stat().st_mtime_ns, code
        if wanted != self._running:
            self._end()
            self._running, self._retry_at = wanted, 0.0
        elif self._child and os.waitid(os.P_PID, self._child, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            self._end()
        if wanted[0] and not self._child and time.monotonic() > self._retry_at:
            self._child = os.fork() or _run_job()
            os.setpgid(self._child, self._child)

    def _end(self) -> None:
        if self._child:
            os.killpg(self._child, signal.SIGKILL)
            os.waitpid(self._child, 0)
        self._child, self._retry_at = 0, time.monotonic() + RETRY_SECONDS


def _run_job() -> NoReturn:
    os.setpgid(0, 0)
    own, calls = os.getpid(), None

    def report(error: BaseException | None) -> None:
        if error and not isinstance(error, SystemExit):
            SITE.note("problem", mistakes.describe(error, calls.grader.doing if calls else ""))

    threading.excepthook = lambda raised: report(raised.exc_value)
    try:
        fcntl.flock(os.open(Path(SITE.jobs, RUNNING), os.O_RDONLY), fcntl.LOCK_SH)
        if plan := read_plan(Path(SITE.jobs), SITE.drivers):
            calls = calls_for(SITE, plan)
            (job_parts.run_driver if SITE.name == "driver" else job_parts.run_worker)(
                SITE, plan, calls
            )
    except SystemExit as exit:  # workers that were started with os.fork() also end up here
        os._exit(int(bool(exit.code) or os.getpid() == own))
    except BaseException as error:
        report(error)
    os._exit(1)


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        if not (line := self.rfile.readline()):  # a readiness check
            return
        call, values, seconds = json.loads(line)
        signal.alarm(int(seconds) + 5)  # in case even the deadline's thread cannot run
        requests = Requests(SITE)

        def answer(error: str = "") -> NoReturn:
            with suppress(OSError):  # the controller has stopped waiting
                reply = requests.reply | ({"error": error} if error else {})
                self.wfile.write(json.dumps(reply).encode() + b"\n")
            os._exit(0)

        try:
            with mistakes.deadline(seconds, answer):
                getattr(requests, call)(**values)
        except BaseException as error:
            answer(mistakes.describe(error, requests.calls.grader.doing))
        answer()


class Server(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    timeout, _installed = POLL_SECONDS, 0

    def update_code(self) -> None:
        """Install the solution if `fab provision` has replaced its archive."""
        if (written := os.stat(SITE.archive).st_mtime_ns) != self._installed:
            _install()
            self._installed = written

    def process_request(self, *arguments: Any) -> None:
        self.update_code()  # so that a request never runs code that has been replaced
        super().process_request(*arguments)


def _install() -> None:
    """Unpack the solution into a new directory, and switch the driver and its workers to it."""
    archive = Path(SITE.archive)
    folder = Path(f"{mistakes.CODE}{crc32(archive.read_bytes()):08x}")
    if SITE.latest_code != folder.resolve():
        with tarfile.open(archive) as tar:
            tar.extraction_filter = lambda member, _: member  # we packed it ourselves
            tar.extractall(folder)  # noqa: S202
        (folder / ".notes").mkdir(exist_ok=True)
        Path("next").unlink(missing_ok=True)
        Path("next").symlink_to(folder)
        Path("next").replace("code")
    for old in set(Path().glob(f"{mistakes.CODE}*")) - {folder}:
        shutil.rmtree(old, ignore_errors=True)  # a worker may still be writing notes


def main() -> NoReturn:
    grader_driver()  # once, instead of in every child
    server, keeper = None, Keeper()
    if SITE.name == "driver":
        Path("driver.sock").unlink(missing_ok=True)
        server = Server("driver.sock", Handler)
        server.update_code()
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # or every process would start a thread for each core
    with suppress(ImportError):
        import_module("pandas")  # once, instead of in every child
    while True:
        keeper.step()
        if server:
            server.handle_request()
            server.collect_children()
            server.update_code()
        else:
            time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main()
