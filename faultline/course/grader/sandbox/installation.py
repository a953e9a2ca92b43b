"""Copy a submission into the sandbox and prepare it for a run, as lab_contract.py lays down."""

from __future__ import annotations

import glob
import os
import re
import shutil
from pathlib import Path

from redis import Redis

from faultline.course import lab_contract
from faultline.course.grader.sandbox import paths
from faultline.course.grader.sandbox.clients.client import Job
from faultline.course.grader.sandbox.generated_files import generated_names, submitted_paths
from faultline.course.grader.sandbox.redis_service import CONTROL_SOCKET
from faultline.course.grader.sandbox.sandbox_messages import Task
from faultline.course.grader.sandbox.user_processes import give_access
from faultline.course.lab_contract import Settings

#: Two sets of links to the input files, for a run with doubled input.
DOUBLED = paths.ROOT / "doubled"

LOG = paths.TMP / "wc.log"
#: The files in which our client reports a fatal error, and a problem with `MyRedis.top()`.
REPORT = paths.TMP / "client-report"
TOP_REPORT = paths.TMP / "client-report-top"

#: The work that a submission may do in its client.py, and a pattern that the file must then match.
CLIENT_DUTIES = {"setup": rb"\S", "takeovers": rb"claim", "checkpoints": rb"bgsave|checkpoint"}
#: Larger files are assumed to be data. The sandbox has little room, so it only links to them.
MAX_COPIED_BYTES = 1 << 20
#: How long Redis stays down in each restart of the "redis" test.
DOWNTIME_SECONDS = 1


class CannotInstall(Exception):
    """Raised when a submission cannot be copied into the sandbox."""


def install(task: Task) -> str:
    """Install the submission in the student's home directory.

    Return the Redis key under which the submission stores its counts.

    Raises CannotInstall if the submission cannot be copied into the sandbox.
    """
    _copy_submission()
    if not paths.IS_SANDBOXED:
        _remove_outside_links()
    if task.doubled:
        _link_input(input_files(task), DOUBLED / "a")
        _link_input(input_files(task), DOUBLED / "b")

    lab_contract.normalize(paths.HOME)
    lab_contract.configure(paths.HOME, _settings(task))
    give_access(paths.HOME, task.user)
    return lab_contract.counts_key(paths.HOME)


def _copy_submission() -> None:
    try:
        shutil.copytree(
            paths.SUBMISSION,
            paths.HOME,
            symlinks=True,
            ignore=generated_names,
            copy_function=_copy_file,
            dirs_exist_ok=True,
        )
    except shutil.Error as error:
        failures = error.args[0]
        path, _target, reason = failures[0]
        name = Path(path).relative_to(paths.SUBMISSION)
        raise CannotInstall(f"Cannot copy {name} from the submission: {reason}") from None


def _copy_file(source: str, target: str) -> None:
    if paths.IS_SANDBOXED and os.path.getsize(source) > MAX_COPIED_BYTES:
        os.symlink(source, target)
    else:
        shutil.copy(source, target)


def _remove_outside_links() -> None:
    """Remove the symlinks that lead out of the submission, which would be broken in a sandbox.

    Otherwise, a link such as config.json could make the grader read or replace any file.
    """

    def leads_outside(path: Path) -> bool:
        return not Path(os.path.realpath(path)).is_relative_to(paths.HOME)

    # Removing one link can change where another one leads.
    while links := list(filter(leads_outside, submitted_paths(paths.HOME))):
        for link in links:
            link.unlink()


def _link_input(files: list[Path], folder: Path) -> None:
    """Create symlinks to the input files in ``folder``, with the file names rotated.

    Names are only exchanged between files with the same extension. This exposes submissions that
    skip files by name or position.
    """
    for suffix in {path.suffix for path in files}:
        names = [path for path in files if path.suffix == suffix]
        targets = names[1:] + names[:1]
        for name, target in zip(names, targets, strict=True):
            link = folder / name.relative_to(paths.DATA)
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)


def input_files(task: Task) -> list[Path]:
    matches = (Path(match) for match in glob.iglob(task.data, recursive=True))
    return sorted(path for path in matches if path.is_file())


def _settings(task: Task) -> Settings:
    """Return the description of the job that the submission gets."""
    data_path = task.data
    files = len(input_files(task))
    if task.doubled:
        data_path = data_path.replace(str(paths.DATA), f"{DOUBLED}/*", 1)
        files *= 2

    workers = task.test.workers
    return Settings(
        data_path=data_path,
        files=files,
        normal_workers=workers.normal,
        crashing_workers=workers.crashing,
        slow_workers=workers.slow,
        downtime_seconds=DOWNTIME_SECONDS if task.test.restarts_redis else 0,
        log_file=str(LOG),
    )


def client_job(task: Task) -> Job:
    """Return what the grader's client must do in a test of labs 1 to 4."""
    return Job(
        settings=_settings(task),
        is_stream=task.fault == "stream",
        kills_redis_first=task.fault == "redis-scale",
        service_socket=str(CONTROL_SOCKET),
        report=str(REPORT),
        top_report=str(TOP_REPORT),
    )


def client_arguments(task: Task) -> list[str]:
    """Return the Python arguments that start the grader's client, or the submission's own."""
    if task.keep_client:
        return ["client.py"]
    return [str(paths.CLIENTS / "client.py"), client_job(task).to_json()]


def variables() -> dict[str, str]:
    """Return the environment variables for the submission's programs."""
    environment = os.environ | {"PYTHONPATH": str(paths.CLIENTS)}  # for sitecustomize.py
    environment.pop("PYTHONPYCACHEPREFIX", None)
    return environment


def load_library(redis: Redis) -> str:
    """Load the submission's Lua functions. Return why Redis rejected them, or "" if it did not."""
    rejection = lab_contract.load_library(redis, paths.HOME)
    return rejection.message if rejection else ""


def has_older_layout() -> bool:
    return lab_contract.has_older_layout(paths.HOME)


def client_duties(task: Task) -> list[str]:
    """Return the work that may be left undone because the submission's client.py is not run."""
    path = paths.HOME / "client.py"
    if task.keep_client or not _is_regular_file(path):
        return []

    code = path.read_bytes().lower()
    return [duty for duty, pattern in CLIENT_DUTIES.items() if re.search(pattern, code)]


def uses_pipelines() -> bool:
    """Return whether the submission's code may send several commands to Redis at once."""
    modules = (path for path in submitted_paths(paths.SUBMISSION) if path.suffix.lower() == ".py")
    files = filter(_is_regular_file, modules)
    return any(re.search(rb"\.(pipeline|transaction)\b", path.read_bytes()) for path in files)


def _is_regular_file(path: Path) -> bool:
    return path.is_file() and not path.is_symlink()
