"""Plan a solution's job, and hand it to the drivers in place of the previous one."""

from __future__ import annotations

import glob
import json
import os
import re
import secrets
import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from faultline.cluster.observe.cluster_status import gather
from faultline.course.solution import serial_reference
from faultline.course.solution.drivers import Drivers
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
from faultline.course.solution.host.requests import CheckCode, EraseJob, FindUnreadable
from faultline.course.solution.miscounts import Marker, list_files, markers
from faultline.course.solution.tweets import make_data
from faultline_common.files import file_locks, user_paths
from faultline_common.reporting.exit_codes import UsageError
from provision.clusters import ownership

TWEETS_PER_FILE = 20
#: The most files that the commands accept for a job or a stream.
MAX_JOB_FILES = 20_000
#: The placeholder for a file that has no unique word.
NO_MARKER = Marker(word="", times=0)


@dataclass(frozen=True)
class NewJob:
    """The job that a user has asked for."""

    kind: Kind
    #: The job's name, or None to generate one.
    name: str | None = None
    #: The globs of the files to count. Without any, the files are generated.
    inputs: Sequence[str] = ()
    #: The files to add per second, or 0 to add them all at once.
    rate: float = 0.0
    #: How long to keep adding files, or 0 to continue until all have been added.
    seconds: float = 0.0

    @property
    def file_limit(self) -> int:
        """The most files that the job has time to add."""
        if not self.seconds:
            return MAX_JOB_FILES
        return max(1, round(self.rate * self.seconds))

    def seconds_to_add(self, file_count: int) -> float:
        """Return how long it takes to add a number of files at the job's rate."""
        return file_count / self.rate if self.rate else 0.0


@dataclass(frozen=True)
class _Input:
    """A job's files, and the glob that the solution sees in its settings."""

    pattern: str
    paths: list[str]


def start(drivers: Drivers, job: NewJob) -> Plan:
    """Replace the current job. Nothing is erased until the input and the code have been checked."""
    ownership.require_ours(drivers.inventory, drivers.read_rosters())
    previous = drivers.current_plan()
    name = _choose_name(job)
    drivers.ask_all(CheckCode())

    drivers.folder.mkdir(exist_ok=True)
    drivers.folder.chmod(0o755)
    with file_locks.locked(drivers.folder / "start.lock"):
        input_folder = drivers.folder / f"input-{secrets.token_hex(2)}"
        if job.inputs:
            job_input = _find_input(drivers, job.inputs)
        else:
            job_input = _generate_input(input_folder, job.file_limit)

        plan = _make_plan(drivers, job, name, job_input)
        _publish(drivers, plan)

        for old_folder in set(drivers.folder.glob("input-*")) - {input_folder}:
            shutil.rmtree(old_folder)

    erased = f", in place of {previous.name} and its counts" if previous else ""
    drivers.listener.say(f"Started {name} on your solution{erased}.")
    return plan


def _choose_name(job: NewJob) -> str:
    if job.name is None:
        return f"{job.kind}-{secrets.token_hex(2)}"

    if not re.fullmatch(r"\w[\w-]{0,63}", job.name, re.ASCII):
        raise UsageError(f"--name must be up to 64 letters, digits and hyphens, got {job.name!r}.")
    return job.name


def _find_input(drivers: Drivers, inputs: Sequence[str]) -> _Input:
    """Return the files that match --input. Raises UsageError if the workers cannot count them."""
    patterns = _local_patterns(inputs)
    for pattern in patterns:
        if not serial_reference.matching_files([pattern]):
            raise UsageError(f"No files match --input {pattern}.")

    # Several patterns may match the same file.
    paths = list(dict.fromkeys(serial_reference.matching_files(patterns)))
    _check_file_count(len(paths))

    # All hosts are on one machine, so the first host's answer holds for them all.
    unreadable, *_ = drivers.ask_all(FindUnreadable(paths=paths)).values()
    if unreadable:
        raise UsageError(
            f"The workers cannot read {list_files(unreadable)}. Move the input to a directory that"
            f" the user {drivers.inventory.worker_user} can read, such as /var/tmp."
        )
    return _Input(patterns[0], paths)


def _local_patterns(inputs: Sequence[str]) -> list[str]:
    """Convert the values of --input to globs. Raises UsageError if one is invalid."""
    try:
        patterns = [value.removeprefix(user_paths.FILE) for value in user_paths.patterns(inputs)]
    except ValueError as error:
        raise UsageError(f"--input: {error}") from None

    for pattern in patterns:
        if problem := user_paths.descriptor_problem(pattern):
            raise UsageError(problem)
    return patterns


def _generate_input(folder: Path, file_count: int) -> _Input:
    _check_file_count(file_count)
    make_data(folder, [TWEETS_PER_FILE] * file_count)

    pattern = f"{glob.escape(str(folder))}/*.csv"
    return _Input(pattern, serial_reference.matching_files([pattern]))


def _check_file_count(file_count: int) -> None:
    if file_count > MAX_JOB_FILES:
        raise UsageError(
            f"A solution's job can have at most {MAX_JOB_FILES:,} files, got {file_count:,}."
        )


def _make_plan(drivers: Drivers, job: NewJob, name: str, job_input: _Input) -> Plan:
    """Return a plan that deals out the files to the drivers in turn."""
    files = _describe_files(drivers, job, job_input.paths[: job.file_limit])
    workers = _running_workers(drivers)
    origins = list(workers)

    return Plan(
        name=name,
        kind=job.kind,
        created=time.time(),
        pattern=job_input.pattern,
        seconds=job.seconds_to_add(len(files)),
        workers=workers,
        files={origin: files[index :: len(origins)] for index, origin in enumerate(origins)},
    )


def _describe_files(drivers: Drivers, job: NewJob, paths: Sequence[str]) -> list[File]:
    """Return when each file is due, and how to recognize it in a replica's counts."""
    expected = serial_reference.count_files(paths)
    marker_by_path = markers(expected)

    if unmarked := [os.path.basename(path) for path in paths if path not in marker_by_path]:
        drivers.listener.warn(
            "warning: A file is recognized by a word that occurs in no other file, so the replica"
            f" view leaves out {list_files(unmarked)}. `fab verify` still checks every count."
        )

    files = []
    for position, path in enumerate(paths):
        marker = marker_by_path.get(path, NO_MARKER)
        due = job.seconds_to_add(position)
        files.append(File(path, due, marker.word, marker.times, checksum(expected[path])))
    return files


def _running_workers(drivers: Drivers) -> dict[str, list[str]]:
    """Return the workers that each driver should wait for, by the driver's host."""
    origins = [host.name for host in drivers.inventory.solution_replicas]
    workers: dict[str, list[str]] = {origin: [] for origin in origins}

    for host, status in gather(drivers)["hosts"].items():
        origin = host if host in origins else origins[0]  # labs 1 to 4 have only one driver
        for process in status["processes"]:
            if process["name"].startswith("worker-") and process["state"] == "RUNNING":
                workers[origin].append(f"{host} {process['name']}")
    return workers


def _publish(drivers: Drivers, plan: Plan) -> None:
    """End the current job and erase it, and then let the hosts see the new plan."""
    visible_plan = drivers.folder / PLAN
    hidden_plan = drivers.folder / "aside"
    with suppress(FileNotFoundError):
        visible_plan.replace(hidden_plan)  # this makes the hosts kill the job's processes

    try:
        with drivers.locked(RUNNING), drivers.locked(HOLD):
            hidden_plan.unlink(missing_ok=True)
            drivers.ask_all(EraseJob())
            (drivers.folder / END).unlink(missing_ok=True)

            hidden_plan.write_text(json.dumps(plan))
            hidden_plan.chmod(0o644)
    finally:
        with suppress(FileNotFoundError):
            # This is still the old plan if its processes would not die.
            hidden_plan.replace(visible_plan)
