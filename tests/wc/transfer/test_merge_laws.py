"""The CRDT's laws, on the real code: merging is commutative, associative and idempotent.

A random history of commits, retractions, repairs and compactions leaves a series of snapshots. They
are then merged at random, from files and from servers, without the help of any archive. The result
of a merge becomes a snapshot too.
"""

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from random import Random, randrange

import pytest

from tests.runner.large import large
from tests.wc.support.replicated_job import HOSTS, JOB, ORIGINS, SPEC, ReplicatedJob, content, total
from wc.backends.redis.job_registry import JobRegistry
from wc.crdt import bitmap
from wc.crdt.pn_counter import Dot, PNCounter, apply, retract
from wc.crdt.read_repair import Repairer
from wc.transfer.job_export import export
from wc.transfer.job_import import merge_file

pytestmark = pytest.mark.cluster

SEEDS = range(4)
SPLITS = range(1, 7)
STEPS = 40
MERGES = 20


@dataclass
class Snapshot:
    """A replica's state as a model, as a state file, and as the raw values of its Redis keys."""

    model: PNCounter
    file: Path
    keys: dict[bytes, bytes]


class History(ReplicatedJob):
    def __init__(self, cluster, folder, seed):
        super().__init__(cluster, folder)
        self.rng = Random(seed)
        self.snapshots = []
        self.models = {}
        self.digests_by_model = {}
        for host in HOSTS:
            self.empty(host)

    def empty(self, host):
        self.wipe(host)
        JobRegistry(self.cluster.client(host)).register([SPEC])
        self.models[host] = PNCounter()

    def expect(self, host, change):
        self.models[host] = self.models[host].merge(change)

    def check(self, host):
        model = self.models[host]
        assert self.counts(host) == model.value()

        applied = tuple(sorted(dot.seq for dot in model.positive))
        retracted = tuple(sorted(dot.seq for dot in model.negative))
        dots, digest = self.store(host).digest("h1")
        assert tuple(bitmap.members(dots.applied)) == applied
        assert tuple(bitmap.members(dots.retracted)) == retracted
        assert self.digests_by_model.setdefault((applied, retracted), digest) == digest

    def take_snapshot(self, host):
        file = self.folder / f"{len(self.snapshots)}.sqlite"
        export(self.replicas.by_name[host], JOB, file)
        client = self.cluster.client(host)
        keys = {key: client.dump(key) for key in client.keys("*")}
        self.snapshots.append(Snapshot(self.models[host], file, keys))

    def step(self):
        """Change some of the replicas, and take a snapshot of one of them."""
        hosts = self.rng.sample(HOSTS, self.rng.choice([1, 2, 3, 3]))
        seq = self.rng.choice(SPLITS)
        (action,) = self.rng.choices(["commit", "retract", "compact", "repair"], [6, 2, 4, 1])
        for host in hosts:
            if action == "commit":
                for number in {seq, bitmap.prefix(self.store(host).dot_sets("h1").applied) + 1}:
                    if number in SPLITS:
                        self.apply([number], host)
                        self.expect(host, apply(Dot("h1", number), content(number)))
            elif action == "retract":
                self.retract([seq], host)
                self.expect(host, retract(Dot("h1", seq)))
            elif action == "compact":
                self.compact(host)
            else:
                self.repair_from(hosts[-1], host)
                self.expect(host, self.models[hosts[-1]])
        self.check(hosts[0])
        self.take_snapshot(hosts[0])

    def repair_from(self, source, target):
        Repairer(self.replicas.counter(JOB), ORIGINS, sources=[source], targets=[target]).run()

    def merge_from_file(self, snapshot):
        merge_file(self.replicas, ["h1"], snapshot.file, JOB)

    def merge_from_server(self, snapshot):
        for key, value in snapshot.keys.items():
            self.cluster.client("h2").restore(key, 0, value)
        self.repair_from("h2", "h1")
        self.wipe("h2")

    def merge_some_snapshots(self):
        self.wipe()
        self.empty("h1")
        chosen = self.rng.sample(self.snapshots, 3)
        for snapshot in [*chosen, self.rng.choice(chosen)]:
            merge = self.rng.choice([self.merge_from_file, self.merge_from_server])
            merge(snapshot)
            self.expect("h1", snapshot.model)
            self.check("h1")
        self.take_snapshot("h1")


def check_laws(cluster, folder, seeds):
    for seed in seeds:
        print(f"seed {seed}")
        with closing(History(cluster, folder / str(seed), seed)) as history:
            for _ in range(STEPS):
                history.step()
            for _ in range(MERGES):
                history.merge_some_snapshots()


def test_snapshots_merge_to_the_models_value_in_any_order_and_by_either_route(stepped, tmp_path):
    check_laws(stepped, tmp_path, SEEDS)


@large
def test_the_laws_hold_for_new_seeds(stepped, tmp_path):
    check_laws(stepped, tmp_path, [randrange(2**32) for _ in range(50)])


def test_the_histories_notice_if_a_newer_base_loses_its_retractions(stepped, tmp_path, monkeypatch):
    monkeypatch.setattr(Repairer, "_copy_base_without", lambda *_: None)
    with pytest.raises(AssertionError):
        check_laws(stepped, tmp_path, SEEDS)


def test_an_early_retraction_can_be_merged_with_every_later_base(stepped, tmp_path):
    """Random histories rarely retract a split on one replica before that replica has its counts."""
    with closing(History(stepped, tmp_path, seed=0)) as history:
        history.retract([2], "h1")
        history.take_snapshot("h1")
        history.apply([1, 2, 3])
        history.compact("h2")
        history.take_snapshot("h2")

        history.wipe()
        for snapshot in history.snapshots:
            history.merge_from_file(snapshot)
        assert history.counts("h1") == total([1, 3])
