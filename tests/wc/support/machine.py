"""The Hypothesis state machine that generates random steps for one job on three real replicas.

`Machine` has the rules for the servers, and the reference model checks every step. It has two
subclasses:

- `Histories` calls the Redis functions, repair and compaction directly, with any arguments.
- `Schedules` is the simulation. It interleaves real workers, drivers and repair daemons, while it
  kills them, drops their replies, partitions the network and revises the job.

The same seed always gives the same steps and the same round trips.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import hypothesis
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)

from tests.holding import POINTS
from tests.wc.stepping.cluster import SteppedCluster
from tests.wc.stepping.simulation import PROGRAMS, TICK, Simulation
from tests.wc.support.lockstep import SPLIT, Lockstep
from tests.wc.support.twin import NAMES, ORIGINS, counts, dots, join, packed
from wc.backends.api import Claim, Commit, Unavailable
from wc.backends.redis import result_store
from wc.backends.redis.work_queue import WorkQueue
from wc.crdt.pn_counter import Dot, apply

#: Strategies for the start and length of a range of splits. The numbers are mostly small, so that
#: ranges overlap, but some are large enough to use a bitmap's fourth byte.
FIRST = st.one_of(st.integers(1, 4), st.integers(1, 20))
LENGTH = st.one_of(st.integers(1, 3), st.integers(1, 10))

one = st.sampled_from(NAMES)
some = st.one_of(st.just(NAMES), st.sets(one, min_size=1).map(sorted).map(tuple))
origins = st.sampled_from(ORIGINS)
runs = st.builds(lambda o, first, n: dots(o, range(first, first + n)), origins, FIRST, LENGTH)
few = st.builds(
    lambda o, seqs: dots(o, sorted(seqs)), origins, st.sets(FIRST, min_size=1, max_size=4)
)
#: A strategy for the number of round trips that an operation makes before it is interrupted.
moments = st.integers(0, 14)
programs = st.sampled_from(PROGRAMS)
#: The Redis functions that write data. The simulation can drop a reply from any of them.
WRITES = ("wc_claim", "wc_commit", "wc_enqueue", "wc_apply", "wc_rebase", "wc_retract")

#: The maximum number of steps in one run.
STEPS = 40


def run(new: Callable[[], Machine], runs: int, seed: int, *, shrink: bool = True) -> None:
    """Run up to ``runs`` random sequences of steps, calling ``new`` to create each machine.

    Raises the first failure, whose notes list the steps.
    """

    @hypothesis.seed(seed)
    def machine() -> Machine:
        return new()

    options = settings(
        max_examples=runs,
        stateful_step_count=STEPS,
        derandomize=False,
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
    )
    try:
        run_state_machine_as_test(machine, settings=options)
    except Exception as error:
        if isinstance(error.__context__, KeyboardInterrupt):  # Ctrl-C is not a flaky failure
            raise error.__context__ from None
        raise


def simulate(new: Callable[[], Schedules], runs: int, seed: int) -> None:
    """Run random schedules. If one fails, shrink it and attach a regression test to the error.

    Hypothesis needs minutes to shrink a schedule, so this function just tries omitting each step.
    """

    def fails(steps: list[str]) -> bool:
        try:
            exec("\n".join(steps), {"state": new()})
        except Exception:
            return True
        return False

    try:
        run(new, runs, seed, shrink=False)
    except Exception as error:
        steps = [note for note in getattr(error, "__notes__", []) if note.startswith("state.")]
        for index in reversed(range(1, len(steps) - 1)):  # keep the start and the teardown
            if fails(shorter := steps[:index] + steps[index + 1 :]):
                steps = shorter
        test = "\n    ".join(
            ["def test_regression(stepped):", "state = Schedules(stepped)", *steps]
        )
        error.__notes__ = [f"Seed {seed} failed. To reproduce it:\n\n{test}\n"]
        raise


class Machine(RuleBasedStateMachine):
    """The rules for the Redis servers. ``all`` holds the replicas and their models."""

    all: Any

    def teardown(self) -> None:
        if hasattr(self, "all"):
            try:
                if sys.exc_info()[0] is None:  # do not hide the failure of an earlier step
                    self.all.finish()
            finally:
                self.all.close()

    @rule(name=one)
    def watch(self, name: str) -> None:
        self.all.twins[name].watch()

    @rule(name=one)
    def checkpoint(self, name: str) -> None:
        self.all.twins[name].checkpoint()

    @rule(name=one, checkpoint=st.booleans())
    def crash(self, name: str, checkpoint: bool) -> None:
        """Roll a replica back to its last checkpoint if ``checkpoint`` is set, or else wipe it."""
        twin = self.all.twins[name]
        if checkpoint:
            twin.crash()
        else:
            twin.wipe()
        self.all.check([name])


class Schedules(Machine):
    def __init__(self, cluster: SteppedCluster) -> None:
        super().__init__()
        self.cluster = cluster

    @initialize(
        head_start=st.sampled_from((1, 0, 2, 3, None)),
        batch=st.integers(1, 2),
        write_quorum=st.integers(1, 2),
        speculate=st.sampled_from((False, False, True)),
        manual_repair=st.booleans(),
        compact_bytes=st.sampled_from((1 << 40, 1)),
    )
    def start(self, head_start: int | None, **options: Any) -> None:
        """Submit the job, and run it for ``head_start`` rounds, or to the end if that is None."""
        self.all = Simulation(self.cluster, **options)
        for _ in range(head_start or 0):
            self.run_all(8)
        if head_start is None:
            self.settle()

    # Scheduling.

    @rule(round_trips=st.integers(1, 16))
    def run_all(self, round_trips: int) -> None:
        """Run every process briefly, so that most of them stop partway through a task."""
        for process in self.cluster.processes:
            if not process.paused:
                process.run(round_trips if "worker" in process.name else 6 * round_trips)
        self.cluster.clock.advance(TICK)
        self.all.check()

    @rule()
    def settle(self) -> None:
        """Run until the job finishes, or until any blocked calls have had time to expire."""
        for _ in range(6):
            self.cluster.run(1, tick=1)
            self.all.check()
            if self.all.is_finished():
                break

    @rule(host=one, program=programs, round_trips=st.integers(1, 40), thread=st.integers(0, 2))
    def step(self, host: str, program: str, round_trips: int, thread: int) -> None:
        """Let one process make a few round trips. ``thread`` selects the thread that runs first."""
        process = self.all.processes[host, program]
        process.tasks = process.tasks[thread:] + process.tasks[:thread]
        process.wake()
        process.run(round_trips)
        self.all.check()

    @rule(host=one, point=st.sampled_from(POINTS), then=st.sampled_from(("pause", "kill")))
    def interrupt(self, host: str, point: str, then: str) -> None:
        """Run one round, and pause or kill any process on ``host`` that reaches ``point``."""
        with self.cluster.hold(host, point) as held:
            self.run_all(16)
            for program in PROGRAMS:
                if self.all.processes[host, program] in held.processes:
                    getattr(self, then)(host, program)

    @rule(seconds=st.sampled_from((1, 5)))
    def advance_clock(self, seconds: int) -> None:
        self.cluster.clock.advance(seconds)

    # Faults.

    @rule(host=one, program=programs)
    def kill(self, host: str, program: str) -> None:
        self.all.restart(host, program)

    @rule(hosts=some)
    def cut_power(self, hosts: Any) -> None:
        for host in hosts:
            for program in PROGRAMS:
                self.kill(host, program)
            self.crash(host, checkpoint=True)

    @rule(host=one, program=programs)
    def pause(self, host: str, program: str) -> None:
        self.all.processes[host, program].pause()

    @rule(host=one, program=programs, command=st.sampled_from((None, *WRITES)))
    def lose_reply(self, host: str, program: str, command: str | None) -> None:
        self.cluster.network.lose_reply(self.all.processes[host, program], command)

    @rule(host=one, for_long=st.booleans())
    def partition(self, host: str, for_long: bool) -> None:
        self.cluster.network.partition(host)
        if for_long:
            self.settle()

    @rule(source=one, server=one)
    def cut(self, source: str, server: str) -> None:
        self.cluster.network.cut([source], [server])

    @rule()
    def heal(self) -> None:
        self.all.heal()

    @rule(host=one)
    def replace_host(self, host: str) -> None:
        # Replace at most one host, because each compacted split is archived on only two hosts.
        if not self.all.has_replaced_a_host and self.all.is_finished():
            self.all.replace_host(host)
            self.all.check()

    # Commands that a user runs.

    @rule(origin=one, retracted=st.lists(st.integers(1, 5), max_size=2), adds=st.booleans())
    def revise(self, origin: str, retracted: list[int], adds: bool) -> None:
        self.all.revise(dots(origin, retracted), [origin] if adds else [])

    @rule(host=one, round_trips=st.integers(1, 60))
    def read_repair(self, host: str, round_trips: int) -> None:
        """Start a read repair. Later steps continue it along with the other processes."""
        self.all.read_repair(host).run(round_trips)
        self.all.check()


class Histories(Machine):
    def __init__(self, lockstep: Lockstep) -> None:
        super().__init__()
        self.all = lockstep
        self.base: Any = None

    @initialize(
        last=st.sampled_from((17, 9, 3, 25, 0)),
        gone=few,
        where=some,
        hosts=some,
        lost=st.sampled_from((*NAMES, None)),
        void=few,
    )
    def start_in_the_middle(
        self, last: int, gone: list[Dot], where: Any, hosts: Any, lost: Any, void: list[Dot]
    ) -> None:
        """Start with some splits compacted or retracted, and perhaps with one replica wiped."""
        if last:
            self.all.apply(NAMES, dots("h1", range(1, last + 1)))
        self.all.retract(where, gone, gone)
        self.compact(hosts)
        self.fetch_base(sorted(hosts)[0], "h1")
        if lost:
            self.crash(lost, False)
            self.all.retract([lost], void, [])
            self.all.check([lost])

    # Workers.

    @rule(names=some, found=runs)
    def apply(self, names: Any, found: list[Dot]) -> None:
        self.all.apply(names, found)
        self.all.check(names)

    @rule(origin=origins, last=st.integers(1, 24), hosts=some)
    def apply_everywhere_and_compact(self, origin: str, last: int, hosts: Any) -> None:
        self.all.apply(NAMES, dots(origin, range(1, last + 1)))
        self.compact(hosts)

    @rule(
        names=some,
        dot=runs.map(lambda found: found[0]),
        worker=st.sampled_from("ab"),
        large=st.sampled_from([0, result_store.LARGE_BYTES]),
    )
    def count_and_commit(self, names: Any, dot: Dot, worker: str, large: int) -> None:
        """Claim a split, and commit it twice to its origin and to each replica in ``names``."""
        twin = self.all.twins[dot.origin]
        known = twin.model.counts
        queue = WorkQueue(twin.redis, self.all.job, dot.origin)
        queue.enqueue(dot.origin, [])  # creates the consumer group
        added = queue.requeue(dot.origin, [(dot.seq, SPLIT)])
        assert added == (dot not in known.positive and dot not in known.negative)
        claims = queue.claim(worker, 1, [dot.origin])
        assert [claim.seq for claim in claims] == [dot.seq] * added
        for name in sorted({*names, dot.origin}):
            each, settle = self.all.twins[name], name == dot.origin and bool(claims)
            commit = Commit(dot.seq, claims[0].entry if settle else "", packed(dot))
            fresh = dot not in each.model.counts.positive
            for new in (fresh, False):
                with patch.object(result_store, "LARGE_BYTES", large):
                    found = each.store.commit(dot.origin, [commit], settle=settle)
                assert found == [new]
            each.model = each.model.join(apply(dot, counts(dot)))
        assert queue.backlog(dot.origin) == 0
        self.all.check({*names, dot.origin})

    @rule(names=some, dot=runs.map(lambda found: found[0]), final=st.booleans())
    def fail(self, names: Any, dot: Dot, final: bool) -> None:
        """Fail a split permanently after another worker has committed it to some replicas."""
        self.all.give_up(names, dot, lambda queue, claim: _fail(queue, claim, final))

    @rule(names=some, dot=runs.map(lambda found: found[0]))
    def take_over_once_too_often(self, names: Any, dot: Dot) -> None:
        self.all.give_up(names, dot, lambda queue, _: _take_over(queue, dot))

    # Drivers.

    @rule(names=some, found=few)
    def retract(self, names: Any, found: list[Dot]) -> None:
        """Retract splits without sending their counts. Only compacted splits need the counts."""
        self.all.retract(names, found, [])
        for twin in self.all.of(names):
            splits = [(dot.seq, SPLIT) for dot in found]
            assert WorkQueue(twin.redis, twin.job, twin.name).requeue(found[0].origin, splits) == 0
        self.all.check(names)

    @rule(names=some, host=one, found=few)
    def retract_with_counts(self, names: Any, host: str, found: list[Dot]) -> None:
        self.all.retract(names, found, self.all.found(host, found))
        self.all.check(names)

    @rule(names=some, found=few, late=st.booleans())
    def mark_dead(self, names: Any, found: list[Dot], late: bool) -> None:
        self.all.mark_dead(names, found, late=late)
        self.all.check(names)

    @rule(names=some, origin=origins)
    def retry_dead(self, names: Any, origin: str) -> None:
        self.all.retry_dead(names, origin)
        self.all.mark_dead(names, dots(origin, [30]), late=True)  # a stale failure, to be ignored
        self.all.check(names)

    @rule(names=some, origin=origins, revision=st.integers(1, 5))
    def seal(self, names: Any, origin: str, revision: int) -> None:
        self.all.seal(names, origin, revision)
        self.all.check(names)

    @rule(host=one, sources=some, receivers=some)
    def repair(self, host: str, sources: Any, receivers: Any) -> None:
        self.all.repair(host, sources, receivers)

    @rule(host=one)
    def repair_all(self, host: str) -> None:
        self.all.repair(host)

    @rule(hosts=some)
    def compact(self, hosts: Any) -> None:
        for host in sorted(hosts):
            self.all.compact(host)
            self.all.check([host])

    @rule(name=one, origin=origins)
    def trim(self, name: str, origin: str) -> None:
        """Ask a replica to delete all deltas. It must keep those that are not in its base."""
        store = self.all.twins[name].store
        names = store.keys.results(origin)
        store._redis.fcall("wc_trim", len(names), *names, origin, *range(1, 40))
        self.all.check([name])

    @rule(source=one, origin=origins)
    def fetch_base(self, source: str, origin: str) -> None:
        held, base = self.all.twins[source].store.base(origin)
        if base is not None:
            self.base = origin, held, base

    @rule(receivers=some)
    def deliver_base(self, receivers: Any) -> None:
        """Deliver the last base that was fetched, even if it is outdated or already delivered."""
        if self.base:
            self.all.rebase(receivers, *self.base)
            self.all.check(receivers)

    @rule(hosts=some, origin=origins, more=st.integers(1, 4))
    def deliver_outdated_base(self, hosts: Any, origin: str, more: int) -> None:
        """Fetch a base, let the replicas install a longer one, and then deliver the old base."""
        first = sorted(hosts)[0]
        self.fetch_base(first, origin)
        last = self.all.twins[first].model.through[origin] + more
        self.apply_everywhere_and_compact(origin, last, hosts)
        self.deliver_base(hosts)

    # Damage.

    @rule(
        name=one,
        origin=origins,
        kind=st.sampled_from(("deltas", "base", "taken", "negatives", "digest", "applied")),
        seqs=st.sets(FIRST, min_size=1),
    )
    def lose_counts(self, name: str, origin: str, kind: str, seqs: set[int]) -> None:
        self.all.lose_counts(name, origin, kind, seqs)
        self.all.check([name])

    # Races: one operation is interrupted between two round trips.

    @rule(host=one, sources=some, receivers=some, at=moments)
    def repair_that_dies(self, host: str, sources: Any, receivers: Any, at: int) -> None:
        offered = join(m.counts for m in self.all.models())
        driver = self.all.driver(host)
        with driver.steps.interrupted(at, driver.steps.die):
            self.all.try_repair(host, sources, receivers)
        self.all.absorb(offered)

    @rule(host=one, at=moments)
    def compact_that_dies(self, host: str, at: int) -> None:
        driver = self.all.driver(host)
        with driver.steps.interrupted(at, driver.steps.die), suppress(Unavailable):
            self.all.try_compact(host)
        self.all.absorb(join([]))

    @rule(host=one, at=moments, event=st.data(), what=st.sampled_from(("repair", "compact")))
    def interrupt_driver(self, host: str, at: int, event: Any, what: str) -> None:
        act = self.all.try_repair if what == "repair" else self.all.try_compact
        driver = self.all.driver(host)
        self._interrupt(driver.steps, at, event, lambda: act(host))

    @rule(name=one, at=st.integers(0, 8), event=st.data(), from_scratch=st.booleans())
    def interrupt_watch(self, name: str, at: int, event: Any, from_scratch: bool) -> None:
        twin = self.all.twins[name]
        if from_scratch:
            twin.reset_view()
        before = twin.model.counts
        self._interrupt(twin.steps, at, event, lambda: twin.view.refresh(twin.store))
        # The running sum may mix splits that were read before and after the interruption.
        twin.seen = join([twin.seen, before, twin.model.counts])
        twin.watch()

    def _fold(self, host: str) -> None:
        """Run a compaction that dies before it deletes the deltas."""
        steps = self.all.driver(host).steps
        with steps.interrupted(0, steps.die, "wc_trim"), suppress(Unavailable):
            self.all.try_compact(host)
        self.all.absorb(join([]))

    def _interrupt(self, steps: Any, at: int, event: Any, act: Callable[[], object]) -> None:
        offered = join(m.counts for m in self.all.models())

        def happen() -> None:
            nonlocal offered
            self.all.absorb(offered)
            name = event.draw(st.sampled_from(("fold", "compact", "crash", "apply", "retract")))
            where = event.draw(one)
            if name == "fold":
                self._fold(where)
            elif name == "compact":
                self.all.compact(where)
            elif name == "crash":
                self.all.twins[where].crash()
            elif name == "apply":
                self.all.apply(event.draw(some), event.draw(runs))
            else:
                found = event.draw(few)
                self.all.retract(event.draw(some), found, self.all.found(where, found))
            offered = join([offered, *(m.counts for m in self.all.models())])

        with steps.interrupted(at, happen):
            act()
        self.all.absorb(offered)


def _fail(queue: WorkQueue, claim: Claim, final: bool) -> None:
    limit = 10 if final else claim.deliveries
    queue.fail(claim, {"error": "no"}, final=final, max_deliveries=limit)


def _take_over(queue: WorkQueue, dot: Dot) -> None:
    assert queue.takeover("b", 0, 1, 1, [dot.origin]) == []
