"""The main loop of a task process, which runs one job's tasks for a pool.

The job's modules are imported late, so that a missing dependency can be reported to the user.
"""

from __future__ import annotations

import os
import pickle
import sys
from contextlib import suppress
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any

from wc.errors import AppError, CannotRunJob
from wc.mapreduce.engines.pool import Outcome, Request

#: The directories in a job's archive for the app's files, and for packages that a worker may lack.
APP, FALLBACKS = "app", "fallbacks"
#: The file in a job's archive that lists the packages that workers must have.
REQUIREMENTS = "requirements.txt"


class Tasks:
    """Runs requests. ``unpacked`` is the directory with the job's archive, on remote workers."""

    def __init__(self, unpacked: str, worker_path: list[str]) -> None:
        self._unpacked = unpacked
        self._app: object = None
        # Include the worker's own additions, such as Spark's --py-files, without shadowing others.
        added = [os.path.abspath(entry) for entry in worker_path if entry not in sys.path]
        if unpacked:
            added = [os.path.join(unpacked, APP), *added, os.path.join(unpacked, FALLBACKS)]
        sys.path += added
        self._missing: list[str] = []
        if unpacked:
            with open(os.path.join(unpacked, REQUIREMENTS)) as file:
                self._missing = [name for name in file.read().split() if _is_missing(name)]

    def run(self, request: Request) -> tuple[Outcome, Any]:
        if self._missing:
            return "unusable", _not_installed(self._missing)
        from wc.inputs.split_reader import BadInput  # noqa: PLC0415
        from wc.mapreduce.sorted_runs import DamagedRun  # noqa: PLC0415

        try:
            return "result", pickle.dumps(self._call(*request))
        except ModuleNotFoundError as error:
            return "unusable", _not_installed([str(error.name)])
        except (OSError, CannotRunJob) as error:
            return "os error", str(error)
        except (AppError, BadInput, DamagedRun) as error:
            return "damaged" if isinstance(error, DamagedRun) else "app error", str(error)
        except BaseException as error:
            return "app error", f"A task failed with {error!r}."

    def _call(self, pickled: bytes, method: str, arguments: tuple[Any, ...]) -> object:
        job = pickle.loads(pickled)  # noqa: S301 - from the process that started this one
        if self._unpacked:
            job = job.unpacked_in(self._unpacked)
        if self._app:  # Fill in the cached property, so that each process loads the app only once.
            vars(job)["app"] = self._app
        runner = job
        if job.url:
            from wc.mapreduce.stored_job import StoredJob  # noqa: PLC0415

            runner = StoredJob(job)
        result = getattr(runner, method)(*arguments)
        self._app = vars(job).get("app")
        return result


def _is_missing(package: str) -> bool:
    if package == "backports.zstd" and sys.version_info >= (3, 14):
        return False
    try:
        import_module(package)
    except ImportError:
        return True
    return False


def _not_installed(packages: list[str]) -> str:
    return (
        f"Its Python is missing {', '.join(packages)}. "
        f"Run `{sys.executable} -m pip install {' '.join(packages)}` there."
    )


def main(descriptor: int) -> None:
    """Answer the requests that arrive on a socket until it is closed."""
    os.set_inheritable(descriptor, False)
    tasks = None
    with Connection(descriptor) as connection, suppress(EOFError, ConnectionError):
        while True:
            request, unpacked, worker_path = connection.recv()
            tasks = tasks or Tasks(unpacked, worker_path)
            reply = tasks.run(request)
            for stream in (sys.stdout, sys.stderr):  # This process may be killed once it replies.
                with suppress(OSError, ValueError):
                    stream.flush()
            connection.send(reply)
