"""The PN-counter obeys the CRDT laws, both in the Python model and in Redis."""

from __future__ import annotations

import doctest
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import wc.crdt
from tests.wc.support.cluster import Cluster
from tests.wc.support.lockstep import Lockstep
from tests.wc.support.twin import NAMES, ORIGINS, counts, dots, packed
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt import bitmap, comparison
from wc.crdt.pn_counter import Conflict, Dot, PNCounter, apply, retract

pytestmark = pytest.mark.cluster

any_dot = st.builds(Dot, st.sampled_from(ORIGINS), st.integers(1, 20))
states = st.builds(
    lambda p, n: PNCounter({dot: counts(dot) for dot in p}, n),
    st.frozensets(any_dot, max_size=12),
    st.frozensets(any_dot, max_size=4),
)
#: A strategy for lists of operations. Each operation applies ("P") or retracts ("N") a dot.
histories = st.lists(st.tuples(st.sampled_from("PPPN"), any_dot), max_size=30)
# Hypothesis examples can share the Redis servers, because each example creates its own job.
on_servers = settings(
    max_examples=settings().max_examples // 5,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


# These tests cover the Python model.


@given(states, states, states)
def test_merge_is_commutative_associative_and_idempotent(
    a: PNCounter, b: PNCounter, c: PNCounter
) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(a) == a == a.merge(PNCounter())
    # The result is the least upper bound of the two states.
    joined = a.merge(b)
    assert a <= joined
    assert b <= joined
    assert (joined <= c) == (a <= c and b <= c)
    assert (a <= b) == (a.merge(b) == b)


@given(histories)
def test_a_dot_is_counted_exactly_once_unless_it_is_retracted(history: list[Any]) -> None:
    state = PNCounter()
    for side, dot in history:
        before = state
        state = state.merge(apply(dot, counts(dot)) if side == "P" else retract(dot))
        assert before <= state
    retracted = {dot for side, dot in history if side == "N"}
    expected: Counter[str] = Counter()
    for dot in {dot for side, dot in history if side == "P"} - retracted:
        expected.update(counts(dot))
    assert state.value() == expected
    assert all(number > 0 for number in state.value().values())


def test_a_dot_is_not_counted_if_it_was_retracted_before_it_was_applied() -> None:
    dot = Dot("h1", 1)
    state = retract(dot).merge(apply(dot, {"late": 1}))
    assert dot in state.positive
    assert state.value() == {}


def test_merging_different_counts_for_the_same_dot_is_a_conflict() -> None:
    dot = Dot("h1", 7)
    with pytest.raises(Conflict, match="h1/7"):
        apply(dot, {"a": 1}).merge(apply(dot, {"a": 2}))


# These tests cover the Lua functions, on real Redis servers.


@pytest.fixture
def new_job(servers: Cluster, tmp_path: Path) -> Iterator[Any]:
    """Return a function that replaces the previous job, if any, with a new, empty one."""
    made: list[Lockstep] = []

    def make() -> Lockstep:
        for old in made:
            old.close()
        made[:] = [Lockstep(servers, tmp_path)]
        return made[0]

    yield make
    for old in made:
        old.close()


def put(job: Lockstep, name: str, state: PNCounter) -> None:
    """Load a state into a replica. Retractions go first, because that order is the harder case."""
    for dot in sorted(state.negative):
        job.retract([name], [dot], [])
    for dot in sorted(state.positive):
        job.apply([name], [dot])


def exported(store: ResultStore) -> PNCounter:
    """Read a replica's state in the same way that a peer would."""
    positive: dict[Dot, dict[str, int]] = {}
    negative: set[Dot] = set()
    for origin in ORIGINS:
        held = store.dot_sets(origin)
        seqs = list(bitmap.members(held.applied))
        for seq, content in zip(seqs, store.deltas(origin, seqs), strict=True):
            assert content is not None
            positive[Dot(origin, seq)] = delta.unpack(content)
        negative |= set(dots(origin, bitmap.members(held.retracted)))
    return PNCounter(positive, frozenset(negative))


def merge_into(store: ResultStore, state: PNCounter) -> None:
    for dot in state.positive:
        store.apply(dot.origin, [(dot.seq, packed(dot))])
    for dot in state.negative:
        store.retract(dot.origin, [(dot.seq, b"")])


@on_servers
@given(a=states, b=states, c=states)
def test_redis_merges_states_as_the_model_does(
    new_job: Any, a: PNCounter, b: PNCounter, c: PNCounter
) -> None:
    job = new_job()
    stores = [job.twins[name].store for name in NAMES]
    given_states = (a, b, c)
    for name, state in zip(NAMES, given_states, strict=True):
        put(job, name, state)
    assert tuple(exported(store) for store in stores) == given_states
    # Each replica merges the other two states in a different order, and merges one of them twice.
    for at, store in enumerate(stores):
        for turn in (1, 2, 1):
            merge_into(store, given_states[(at + turn) % 3])
    joined = a.merge(b).merge(c)
    for twin in job.twins.values():
        assert exported(twin.store) == joined
        assert twin.value() == joined.value()
    assert len({store.status(ORIGINS).digest for store in stores}) == 1


@on_servers
@given(a=states, b=states, c=states)
def test_repairing_a_replica_matches_the_models_merge(
    new_job: Any, a: PNCounter, b: PNCounter, c: PNCounter
) -> None:
    # Repair h1 from h2, and then from h3.
    one = new_job()
    for name, state in zip(NAMES, (a, b, c), strict=True):
        put(one, name, state)
    one.repair("h1", ["h2"], ["h1"])
    one.repair("h1", ["h3"], ["h1"])
    left = one.twins["h1"].store.status(ORIGINS).digest
    assert exported(one.twins["h1"].store) == a.merge(b).merge(c)
    # In a second job, repair h2 from h3, and then h1 from h2. The order must not affect h1's state.
    two = new_job()
    for name, state in zip(NAMES, (a, b, c), strict=True):
        put(two, name, state)
    two.repair("h1", ["h3"], ["h2"])
    two.repair("h1", ["h2"], ["h1"])
    assert exported(two.twins["h1"].store) == a.merge(b.merge(c))
    assert two.twins["h1"].store.status(ORIGINS).digest == left
    two.converge()
    assert two.twins["h3"].value() == a.merge(b).merge(c).value()


@on_servers
@given(mine=histories, theirs=histories)
def test_replicas_have_equal_digests_exactly_when_their_states_are_equal(
    new_job: Any, mine: list[Any], theirs: list[Any]
) -> None:
    job = new_job()
    for name, history in (("h1", mine), ("h2", theirs), ("h3", theirs[::-1])):
        for side, dot in history:
            if side == "P":
                job.apply([name], [dot])
            else:
                job.retract([name], [dot], [])
        assert exported(job.twins[name].store) == job.twins[name].model.counts
        job.check([name])
    first, second, backwards = (job.twins[name] for name in NAMES)
    digests = [twin.store.status(ORIGINS).digest for twin in (first, second, backwards)]
    assert digests[1] == digests[2]
    assert (digests[0] == digests[1]) == (first.model.counts == second.model.counts)


def test_digests_differ_if_replicas_have_different_counts_for_a_dot(new_job: Any) -> None:
    job = new_job()
    for name, content in (("h1", {"a": 1}), ("h2", {"a": 2})):
        job.twins[name].store.apply("h1", [(1, delta.pack(content))])
    digests = {job.twins[name].store.status(ORIGINS).digest for name in ("h1", "h2")}
    assert len(digests) == 2


@pytest.mark.parametrize("module", [wc.crdt, comparison])
def test_the_examples_in_the_docstrings_are_correct(module):
    result = doctest.testmod(module)
    assert result.attempted
    assert not result.failed
