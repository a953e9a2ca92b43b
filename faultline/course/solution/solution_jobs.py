"""Plan a solution's job, hand it to the drivers, and wait for it."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from glob import escape
from pathlib import Path

from faultline.cluster.jobs.progress.job_state import facts_of
from faultline.cluster.observe.cluster_status import gather, problems
from faultline.course.lab_contract import PATIENCE_SECONDS, SETTLE_SECONDS
from faultline.course.solution.drivers import (
    Drivers,
    SolutionError,
)
from faultline.course.solution.host.records import (
    END,
    HOLD,
    PLAN,
    RUNNING,
    File,
    Kind,
    Plan,
    checksum,
)
from faultline.course.solution.miscounts import SERIAL, list_files, markers
from faultline.course.solution.tweets import make_data
from faultline_common.files import file_locks, user_paths
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.waiting import attempts, wait_until
from faultline_common.wording import plural
from provision.software.extras import install_command
from wc.protocol.replies import HostState

#: The number of tweets in a generated file, and the most files in a job.
TWEETS, MAX_FILES = 20, 20_000


def serial_counts(paths: Iterable[str]) -> dict[str, Counter[str]]:
    """Count each file as labs/serial.py does. Raises UsageError if a file cannot be counted."""
    counts = {}
    for path in paths:
        try:
            counts[path] = SERIAL["count"](path)
        except ImportError:
            command = install_command("control,labs")
            raise UsageError(f"Counting tweets requires pandas. Run `{command}`.") from None
        except (OSError, ValueError, KeyError) as error:
            raise UsageError(
                f"Cannot count {path} ({type(error).__name__}: {error}). The labs use text files,"
                " or CSV files with a `text` column, in UTF-8."
            ) from None
    return counts


def _input_files(drivers: Drivers, inputs: Sequence[str]) -> tuple[str, list[str]]:
    """Return the first glob, and the files that the globs match."""
    try:
        globs = [glob.removeprefix(user_paths.FILE) for glob in user_paths.patterns(inputs)]
    except ValueError as error:
        raise UsageError(f"--input: {error}") from None
    for glob in globs:
        if problem := user_paths.descriptor_problem(glob):
            raise UsageError(problem)
    if empty := [glob for glob in globs if not SERIAL["files"]([glob])]:
        raise UsageError(f"No files match --input {empty[0]}.")
    paths = [*dict.fromkeys(SERIAL["files"](globs))]
    _require_few(len(paths))
    if private := next(iter(drivers.require("readable", paths=paths).values()))["unreadable"]:
        raise UsageError(
            f"The workers cannot read {list_files(private)}. Move the input to a directory that the"
            f" user {drivers.inventory.worker_user} can read, such as /var/tmp."
        )
    return globs[0], paths


def _require_few(files: int) -> None:
    if files > MAX_FILES:
        raise UsageError(f"A solution's job can have at most {MAX_FILES:,} files, got {files:,}.")


def start(
    drivers: Drivers,
    kind: Kind,
    name: str | None,
    inputs: Sequence[str],
    rate: float = 0,
    seconds: float = 0,
) -> Plan:
    """Replace the current job. Files arrive at ``rate`` for ``seconds``, or else all at once.

    Without ``inputs``, the files are generated. Nothing is erased until the input and the code have
    been checked.
    """
    name = f"{kind}-{secrets.token_hex(2)}" if name is None else name
    if not re.fullmatch(r"\w[\w-]{0,63}", name, re.ASCII):
        raise UsageError(f"--name must be up to 64 letters, digits and hyphens, got {name!r}.")
    due = max(1, round(rate * seconds)) if seconds else MAX_FILES
    drivers.require("check")
    drivers.folder.mkdir(exist_ok=True)
    drivers.folder.chmod(0o755)
    with file_locks.locked(drivers.folder / "start.lock"):
        generated = drivers.folder / f"input-{secrets.token_hex(2)}"
        if inputs:
            pattern, paths = _input_files(drivers, inputs)
        else:
            _require_few(due)
            make_data(generated, [TWEETS] * due)
            paths = SERIAL["files"]([pattern := f"{escape(str(generated))}/*.csv"])
        files, workers = _describe(drivers, paths[:due], rate), _running_workers(drivers)
        shares = {origin: files[n :: len(workers)] for n, origin in enumerate(workers)}
        length = len(files) / rate if rate else 0.0
        _publish(drivers, plan := Plan(name, kind, time.time(), pattern, length, workers, shares))
        for old in set(drivers.folder.glob("input-*")) - {generated}:
            shutil.rmtree(old)
    return plan


def _running_workers(drivers: Drivers) -> dict[str, list[str]]:
    """Return the workers that each driver should wait for."""
    origins = [host.name for host in drivers.inventory.solution_replicas]
    workers: dict[str, list[str]] = {origin: [] for origin in origins}
    for host, status in gather(drivers)["hosts"].items():
        running = (one["name"] for one in status["processes"] if one["state"] == "RUNNING")
        own = [f"{host} {one}" for one in running if one.startswith("worker-")]
        workers[host if host in origins else origins[0]] += own
    return workers


def _publish(drivers: Drivers, plan: Plan) -> None:
    """End the current job and erase it, and then let the hosts see the new plan."""
    current, aside = drivers.folder / PLAN, drivers.folder / "aside"
    with suppress(FileNotFoundError):
        current.replace(aside)  # the hosts now kill the job's processes
    try:
        with _locked(drivers.folder / RUNNING), _locked(drivers.folder / HOLD):
            aside.unlink(missing_ok=True)
            drivers.require("erase")
            (drivers.folder / END).unlink(missing_ok=True)
            aside.write_text(json.dumps(plan))
            aside.chmod(0o644)
    finally:
        with suppress(FileNotFoundError):
            aside.replace(current)  # this is still the old plan if its processes would not die


def _describe(drivers: Drivers, paths: list[str], rate: float) -> list[File]:
    expected = serial_counts(paths)
    words = markers(expected)
    if alike := [os.path.basename(path) for path in paths if path not in words]:
        drivers.listener.warn(
            "warning: A file is recognized by a word that occurs in no other file, so the replica"
            f" view leaves out {list_files(alike)}. `fab verify` still checks every count."
        )
    return [
        File(path, n / rate if rate else 0.0, *words.get(path, ("", 0)), checksum(expected[path]))
        for n, path in enumerate(paths)
    ]


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Wait for the solution's processes to release a lock, and keep them from taking it."""
    with path.open("a") as file:
        path.chmod(0o644)
        if not wait_until(lambda: file_locks.try_lock(file.fileno()), 2 * SETTLE_SECONDS, 0.01):
            raise SolutionError(
                "One of the solution's processes is paused or stuck. Run `fab status` to see which,"
                " and `fab resume` or `fab restart` to get it going."
            )
        yield


@contextmanager
def held_back(drivers: Drivers, plan: Plan) -> Iterator[str]:
    """Hold back the sample job's new files, so that the replicas can be compared at one moment.

    Yield the reason why the solution has not caught up, or "" if it has. Other jobs are never held
    back, because that would distort their measurements.
    """
    if plan.kind != "sample":
        yield ""
        return
    with _locked(drivers.folder / HOLD):
        yield wait(drivers, plan, "drained")


def first_problems(drivers: Drivers, plan: Plan) -> list[str]:
    """Wait for a job to begin, and for the sample's first files. Return any problems."""
    for _ in attempts(PATIENCE_SECONDS, 0.1):
        states = drivers.states("progress", seconds=0.0)
        facts = [job["solution"] for job in facts_of(plan.name, states).values()]
        has_begun = all(f["acknowledged"] if plan.kind == "sample" else f["began"] for f in facts)
        if (found := _errors(states)) or has_begun:
            break
    return found


def wait(drivers: Drivers, plan: Plan, until: str = "finished") -> str:
    """Wait until the job is "finished", or its queues are "drained". If it is stuck, return why."""
    total, began = sum(map(len, plan.files.values())), time.monotonic()
    silent_since = began
    with drivers.listener.activity() as show:
        while True:
            states = drivers.states("progress", seconds=2.0 if until == "finished" else 0.0)
            if drivers.plan().created != plan.created:
                raise SolutionError(f"Another command has replaced {plan.name}.")
            facts = [job["solution"] for job in facts_of(plan.name, states).values()]
            done = sum(one["acknowledged"] for one in facts)
            found = _errors(states)
            progress = f"{plan.name}: {done:,} of {plural(total, 'file')} counted"
            show(f"{progress}. {found[0]}" if found else progress)
            if len(facts) == len(states):
                silent_since = time.monotonic()
                if all(f["finished"] or (until == "drained" and not f["has_work"]) for f in facts):
                    return ""
            stalled = max([time.monotonic() - silent_since, *(one["stalled"] for one in facts)])
            # Any other exception may be transient, for example if Redis was killed.
            is_unfinished = not done and any("NotImplementedError" in text for text in found)
            # The cause of an earlier stall may have just been fixed, so watch for a while.
            waited = min(stalled, time.monotonic() - began + PATIENCE_SECONDS / 2)
            if waited > (SETTLE_SECONDS if is_unfinished else PATIENCE_SECONDS):
                return "\n  ".join([f"No file has been counted for {stalled:.0f} s.", *found])
            time.sleep(0.1)


def _errors(states: dict[str, HostState]) -> list[str]:
    errors = [f"{host}: {why}" for host, state in states.items() if (why := state.get("error"))]
    return [*problems(states.values()), *errors]


def finish(drivers: Drivers, plan: Plan, until: str = "finished") -> tuple[str, bool]:
    """Wait for the final counts. Return why the job is stuck (or ""), and whether it is exact."""
    # A worker that has only just read the last file looks idle, so check for work a second time.
    for seconds in (SETTLE_SECONDS, 0):
        if (stuck := wait(drivers, plan, until)) or settle(drivers, seconds):
            return stuck, not stuck
    return "", False


def settle(drivers: Drivers, seconds: float = SETTLE_SECONDS) -> bool:
    """Return True once every replica is exact, or False if late counts have had time to appear."""

    def is_exact() -> bool:
        jobs = (state["job"] for state in drivers.states().values())
        return all(job and job["solution"]["is_exact"] for job in jobs)

    return wait_until(is_exact, seconds, 0.2)
