"""Redis key names. See the top of lua/schema.lua for what each key contains.

All of a job's keys carry the hash tag ``{job}``, which puts them in the same slot. The job
registry's keys start with ``wc:``.
"""

from __future__ import annotations

import re
from collections.abc import Collection

#: Matches the name of any key that faultline creates.
OWN = re.compile(rb"wc:|\{[^}]+\}:")

#: hash: job name -> specification (JSON)
REGISTRY = "wc:jobs"
#: set: names of jobs that still have work
OPEN = "wc:open"
#: hash: name of a deleted job -> its origins (JSON)
DELETED = "wc:deleted"
#: stream: receives an entry whenever splits are queued, which wakes idle workers
WAKE = "wc:wake"
#: hash: HOST -> background repair statistics (JSON), stored only on that host's replica
REPAIR = "wc:repair"
#: hash: "commits" -> the number of commits in `wait` mode, which shows how current a server is
FENCE = "wc:fence"

GROUP = "workers"


def entries_of(tasks: str) -> str:
    """Return the name of the Redis hash in which a sorted-set queue stores its entries."""
    return tasks.replace(":tasks:", ":entries:", 1)


class JobKeys:
    """The Redis key names for one job.

    Keys for the whole job are attributes. Keys for one host's splits are returned by methods that
    take that host as ``origin``.
    """

    def __init__(self, job: str) -> None:
        self._tag = "{" + job + "}"
        self.manifest = self._key("manifest")
        self.files = self._key("files")
        self.digest = self._key("digest")
        self.voids = self._key("voids")
        self.bases = self._key("bases")
        self.archived = self._key("archived")
        self.latency = self._key("latency")
        self.histogram = self._key("histogram")
        self.windows = self._key("windows")
        self.errors = self._key("errors")
        self.dead = self._key("dead")
        self.stats = self._key("stats")
        self.pace = self._key("pace")
        self.counts = self._key("counts")
        self.published = self._key("published")
        self.extent = self._key("extent")
        self.sum = self._key("sum")
        self.notes = self._key("notes")

    def _key(self, *parts: str) -> str:
        return ":".join((self._tag, *parts))

    def tasks(self, origin: str) -> str:
        return self._key("tasks", origin)

    def entries(self, origin: str) -> str:
        return entries_of(self.tasks(origin))

    def started(self, origin: str) -> str:
        return self._key("started", origin)

    def injected(self, origin: str) -> str:
        return self._key("injected", origin)

    def copies(self, origin: str) -> str:
        return self._key("copies", origin)

    def applied(self, origin: str) -> str:
        return self._key("applied", origin)

    def retracted(self, origin: str) -> str:
        return self._key("retracted", origin)

    def deltas(self, origin: str) -> str:
        return self._key("deltas", origin)

    def negatives(self, origin: str) -> str:
        return self._key("negatives", origin)

    def taken(self, origin: str) -> str:
        return self._key("taken", origin)

    def base(self, origin: str) -> str:
        return self._key("base", origin)

    def results(self, origin: str) -> list[str]:
        """Return the keys that hold the results for the splits assigned to host ``origin``.

        Their order matches RESULTS in lua/schema.lua.
        """
        return [
            self.applied(origin),
            self.retracted(origin),
            self.deltas(origin),
            self.negatives(origin),
            self.taken(origin),
            self.base(origin),
            self.bases,
            self.voids,
            self.digest,
            self.dead,
        ]

    def commit(self, origin: str) -> list[str]:
        """Return the keys that both of the functions in lua/commit.lua take first."""
        queue = [self.tasks(origin), self.started(origin), self.copies(origin)]
        return [*self.results(origin), *queue, self.pace, self.latency, self.stats]

    def all(self, origins: Collection[str]) -> list[str]:
        """Return every key that the job may have, temporary ones included."""
        names = [self.manifest, self.files, self.digest, self.voids, self.bases, self.latency]
        names += [self.errors, self.dead, self.stats, self.pace, self.counts, self.published]
        names += [self.extent, self.sum, self.histogram, self.windows, self.archived, self.notes]
        for origin in origins:
            names += [self.tasks(origin), self.started(origin), self.copies(origin)]
            names += [self.applied(origin), self.retracted(origin), self.deltas(origin)]
            names += [self.negatives(origin), self.taken(origin), self.base(origin)]
            names += [self.publishing(origin), self.staged(origin), self.entries(origin)]
            names += [self.injected(origin)]
        return names

    # Temporary keys.

    def publishing(self, publisher: str) -> str:
        """Return the temporary key under which ``publisher`` builds a new sorted set of counts."""
        return self._key("publishing", publisher)

    def staged(self, origin: str) -> str:
        """Return the temporary key for uploading a host's compacted counts.

        The key is used only inside the transaction that installs those counts.
        """
        return self._key("staged", origin)
