"""One job on a stepped cluster, with the faults and invariants of the simulation.

Each input file is one split, and has the words that the reference model expects for that split
(tests/wc/support/twin.py). The model can therefore check a replica's counts and digests after any
step. The rules that choose the steps are in schedules.py.
"""

from __future__ import annotations

import json
import random
import shutil
from collections import Counter
from collections.abc import Iterable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from tests.wc.stepping.cluster import SteppedCluster
from tests.wc.stepping.scheduler import Process
from tests.wc.support.damage import data_files, random_damage
from tests.wc.support.disk import damage_file
from tests.wc.support.lockstep import describe_change
from tests.wc.support.twin import NAMES, Memory, Twin, counts, dots
from wc.backends.redis.start import repair_files
from wc.backends.replica_set import ReplicaSet
from wc.crdt.delta_archive import Archive
from wc.crdt.pn_counter import Dot, PNCounter
from wc.crdt.read_repair import Repairer
from wc.crdt.status import ReplicaJobStatus
from wc.host.config import Config
from wc.jobs.job_folder import JobFolder

JOB = "job"
PROGRAMS = ("worker", "driver", "repair")
#: The number of files that each host starts with.
FILES = 3
#: How far the clock advances after every process has had a turn, in seconds.
TICK = 0.5
OPTIONS = {
    "lease_seconds": 2.0,
    "adopt_after_seconds": 1.0,
    "compact_after_seconds": 0.0,
    "repair_interval_seconds": 2.0,
    "max_deliveries": 1000,  # a schedule can kill any number of workers
}


class Server(Twin):
    """A replica and its model. Unlike a plain `Twin`, it really saves and kills Redis."""

    def __init__(self, simulation: Simulation, name: str) -> None:
        super().__init__(simulation.cluster, name, JOB, NAMES)
        self._simulation, self._node = simulation, simulation.cluster.node(name)
        self.status: ReplicaJobStatus | None = None

    def checkpoint(self) -> None:
        self.redis.save()
        self.saved = self.model, {}

    def crash(self) -> None:
        self._node.kill_redis()
        self._node.start_redis()
        self._simulation.cluster.load(self._node)
        self.model, self.status = self.saved[0], None

    def wipe(self) -> None:
        (self._node.folder / "dump.rdb").unlink(missing_ok=True)
        self.saved = Memory(), {}
        self.crash()

    def damage_checkpoint(self, position: int, truncate: bool) -> None:
        """Damage the checkpoint, and restart Redis as a provisioned host would."""
        self.redis.save()
        damage_file(self._node.folder / "dump.rdb", position, truncate=truncate)
        with redirect_stdout(None):  # its message has the real time
            repair_files(self._node.folder, has_log=False, has_saved_results=True)
        self.saved = Memory(), {}
        self.crash()

    def sealed_as(self, origin: str, revision: int) -> tuple[int, int]:
        files = self._simulation.revisions[revision]
        return tuple(
            sum(d.origin == origin for d in side) for side in (files.positive, files.negative)
        )


class Simulation:
    def __init__(self, cluster: SteppedCluster, compact_bytes: int, **job_options: Any) -> None:
        self.cluster = cluster
        cluster.reset(**OPTIONS, compact_bytes=compact_bytes)
        self._inputs = cluster.folder / "inputs"
        shutil.rmtree(self._inputs, ignore_errors=True)
        self._inputs.mkdir()
        first = [dot for name in NAMES for dot in dots(name, range(1, FILES + 1))]
        for dot in first:
            self.write(dot)
        #: For each revision, all the files added (positive) and retracted (negative) up to then.
        self.revisions = [PNCounter({dot: counts(dot) for dot in first})]
        self.twins = {name: Server(self, name) for name in NAMES}
        self.processes: dict[tuple[str, str], Process] = {}
        for program in reversed(PROGRAMS):
            for name in NAMES:
                self.restart(name, program)
        self.spec = cluster.submit(JOB, f"{self._inputs}/*", **job_options)
        self.has_lost_files = False

    def close(self) -> None:
        for twin in self.twins.values():
            twin.redis.close()

    # Process and host faults. `Network` has the network faults, and `Server` has the Redis faults.

    def restart(self, host: str, program: str) -> None:
        """Kill a program and start it again, as supervisord would."""
        if old := self.processes.get((host, program)):
            old.kill()
        start = getattr(self.cluster, "repair_daemon" if program == "repair" else program)
        self.processes[host, program] = start(host)

    def replace_host(self, host: str) -> None:
        """Replace a host with an empty machine, and wait until it has restored the job."""
        self.has_lost_files = True
        for program in PROGRAMS:
            self.restart(host, program)
        shutil.rmtree(self.folder(host).path)
        self.twins[host].wipe()
        self.heal()
        self.cluster.wait_until(self.folder(host).is_active, "the job is restored", tick=TICK)

    def damage_files(self, host: str, seed: int, *, spares: bool) -> None:
        """Damage every job file on a host, or else every spare copy, and restart its driver."""
        self.has_lost_files = True
        for path in data_files(self.folder(host).path.parent):
            if (path.suffix == ".spare") == spares:
                path.write_bytes(random_damage(path.read_bytes(), random.Random(seed)))
        self.restart(host, "driver")

    def heal(self) -> None:
        self.cluster.network.heal()
        self.cluster.clock.heal()
        for process in self.processes.values():
            process.resume()

    # Commands that a user runs.

    def revise(self, retracted: Iterable[Dot], added_to: Iterable[str]) -> None:
        """Start a revision that retracts files and adds one file on each host in ``added_to``."""
        files, revision = self.revisions[-1], len(self.revisions)
        retracted = {dot for dot in retracted if dot in files.positive} - files.negative
        added = [Dot(host, 1 + sum(d.origin == host for d in files.positive)) for host in added_to]
        self.revisions.append(
            files.merge(PNCounter({d: counts(d) for d in added}, frozenset(retracted)))
        )
        for node in self.cluster.nodes:
            request = {
                "revision": revision,
                "retracted": [str(self.path(d)) for d in retracted if d.origin == node.name],
                "files": [self.write(d) for d in added if d.origin == node.name],
            }
            self.cluster.ask(node, "revise", "--job", JOB, stdin=json.dumps(request))
        for dot in retracted:
            self.path(dot).unlink()
        for node in self.cluster.nodes:
            self.cluster.ask(node, "activate", "--job", JOB, "--revision", str(revision))

    def read_repair(self, host: str) -> Process:
        """Create a process that runs read repair once."""

        def repair(config: Config) -> None:
            Repairer(ReplicaSet(config, "driver").counter(JOB), NAMES).run()

        return self.cluster.call(host, repair)

    # Invariants.

    def check(self, names: Iterable[str] = NAMES) -> None:
        """Check the replicas whose status has changed since the last call."""
        assert not self.cluster.exceptions
        for twin in map(self.twins.get, names):
            status = twin.store.status(NAMES)
            if twin.status is None or (status.origins, status.published) != (
                twin.status.origins,
                twin.status.published,
            ):
                twin.status = status
                self._check(twin)

    def _check(self, twin: Server) -> None:
        before, files, reading = twin.model, self.revisions[-1], twin.read()
        twin.model = now = reading.memory
        # A replica only loses splits or retractions in a crash, and never invents any.
        assert before.counts <= now.counts <= files, describe_change(before, now, files)
        # A split can only fail if its file was deleted.
        assert {death.dot for death in now.dead} <= files.negative
        # The counts and digests must match the splits that the replica claims to have.
        twin.check(reading)
        # A replica must never publish partial counts.
        if reading.status.published:
            (published,) = self.cluster.counts_of(JOB, [twin.name])
            assert self._is_complete(published), f"{twin.name} published {published}"

    def _is_complete(self, published: dict[str, int]) -> bool:
        """Return True if each host's share of ``published`` matches one complete revision."""
        total: Counter[str] = Counter()
        for host in NAMES:
            found = {word for word in published if word.startswith(f"{host}-")}
            for files in self.revisions:
                own = PNCounter(
                    {d: c for d, c in files.positive.items() if d.origin == host}, files.negative
                )
                if found == {word for word in own.value() if word.startswith(f"{host}-")}:
                    total.update(own.value())
                    break
            else:
                return False
        return total == published

    def is_finished(self) -> bool:
        """Return True if every host has finished the latest revision, and its replica is intact."""
        outcomes = [self.folder(name).outcome() for name in NAMES]
        if not all(o and o.revision == len(self.revisions) - 1 for o in outcomes):
            return False
        states = {outcome.state for outcome in outcomes}
        return all({s.published} == {s.digest} == states for s in self.cluster.statuses(JOB))

    def finish(self) -> None:
        """Heal all faults, and check that the job finishes with exact counts on every replica."""
        # Many schedules end in the middle of a split. Abandon h1's, so that it must be taken over.
        self.restart("h1", "worker")
        self.heal()

        def is_finished() -> bool:
            self.check()
            if self.spec.manual_repair:
                self.read_repair("h1").run()
            return self.is_finished()

        self.cluster.wait_until(is_finished, "the job finishes", tick=TICK)
        assert all(self.folder(name).outcome().complete for name in NAMES)
        assert self.cluster.counts(JOB) == [self.revisions[-1].value()] * len(NAMES)
        if self.has_lost_files:
            self.cluster.wait_until(self._are_archives_full, "the archives are refilled", 300, TICK)
            self.has_lost_files = False

    def _are_archives_full(self) -> bool:
        """Return True if each compacted split is intact on its origin and on the next host."""
        for origin, keeper in zip(NAMES, [*NAMES[1:], NAMES[0]], strict=True):
            through = max(twin.store.dot_sets(origin).through for twin in self.twins.values())
            for host in (origin, keeper):
                archive = Archive(self.folder(host).path)
                if None in archive.stored_deltas(origin, range(1, through + 1)):
                    return False
        return True

    def folder(self, host: str) -> JobFolder:
        return JobFolder(self.cluster.node(host).folder / "jobs" / JOB)

    def path(self, dot: Dot) -> Path:
        return self._inputs / f"{dot.seq:03}-{dot.origin}.txt"

    def write(self, dot: Dot) -> list[Any]:
        """Write a split's file, and describe it as `python -m wc plan` would."""
        path = self.path(dot)
        path.write_text(" ".join(Counter(counts(dot)).elements()) + "\n")
        return [str(path), path.stat().st_size, path.stat().st_mtime_ns, "none", False]
