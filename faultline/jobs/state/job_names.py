"""The names of jobs: automatic names, names of deleted jobs, and similar names.

A name is not used twice, because a late write of the deleted job could count in the new one
(docs/design.md). A job that is started under a deleted job's name is stored under that name with a
number, and is found by both.
"""

from __future__ import annotations

import difflib
import re
import secrets
import string
import time
from dataclasses import dataclass
from itertools import count

from faultline.wc_client.hosts import HostError, JobHosts
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import format_list

#: Maximum number of names in a message.
SHOWN = 5
#: Characters of the random part of an automatic name.
LETTERS = string.ascii_lowercase + string.digits


class JobError(CommandError):
    """The job cannot be started or found as asked; the message says why and what to do."""

    kind = "job"


@dataclass(frozen=True)
class Names:
    """The names of the jobs, oldest first, and of deleted jobs, from all hosts that answer."""

    jobs: list[str]
    deleted: set[str]
    unreachable: tuple[str, ...] = ()
    """Hosts that did not answer, and may have other jobs."""


def ask(cluster: JobHosts) -> Names:
    """Return the names of all jobs. Raises HostError if no host answers."""
    results = cluster.ask_each(cluster.inventory.origins, "names")
    reached = [answer for answer in results.values() if not isinstance(answer, HostError)]
    deleted = {name for answer in reached for name in answer["deleted"]}
    jobs = dict.fromkeys(name for answer in reached for name in answer["jobs"])
    silent = tuple(name for name, answer in results.items() if isinstance(answer, HostError))
    return Names([name for name in jobs if name not in deleted], deleted, silent)


def automatic(kind: str = "job") -> str:
    """Return a unique name, made of the time and random characters."""
    suffix = "".join(secrets.choice(LETTERS) for _ in range(5))
    return f"{time.strftime(f'{kind}-%Y%m%d-%H%M%S')}-{suffix}"


def available_name(name: str, names: Names) -> str:
    """Return the name for storing a new job: `name`, with a number if a deleted job had it."""
    if name not in names.deleted:
        return name
    numbered = (f"{name}.{number}" for number in count(2))
    return next(n for n in numbered if n not in names.deleted and n not in names.jobs)


def successor(name: str, names: Names) -> str | None:
    """Return the last job that was started under a deleted job's name; None if there is none."""
    if name not in names.deleted:
        return None
    return next((job for job in reversed(names.jobs) if job != name and is_named(job, name)), None)


def is_named(job: str, name: str) -> bool:
    """Return True if a job is stored under this name, or may have been started under it."""
    return re.fullmatch(rf"{re.escape(name)}(\.[0-9]+)?", job) is not None


def not_found_message(name: str, names: Names) -> str:
    """Return the error message for an unknown job, with similar names."""
    start = "Start a job with `fab start-job --input '/path/*.txt'`."
    where = "on this cluster"
    if names.unreachable:
        where = f"on the reachable hosts ({format_list(names.unreachable)} did not respond)"
    if not name:
        return f"There are no jobs {where}. {start}"
    text = f"There is no job {name!r} {where}."
    if name in names.deleted:
        text += " It was deleted."
    similar = difflib.get_close_matches(name, names.jobs, SHOWN)
    similar += [job for job in reversed(names.jobs) if name in job and job not in similar]
    if similar:
        return f"{text} Did you mean {format_list(similar[:SHOWN], 'or')}?"
    latest = ", ".join(names.jobs[: -SHOWN - 1 : -1])
    return f"{text} Recent jobs: {latest}." if latest else f"{text} {start}"
