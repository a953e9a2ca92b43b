"""`History.key` keeps histories short, and reveals every bug that a fixed key would."""

import itertools
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import faultline
from faultline.history.checker import judge
from faultline.history.key_ledger import SUCCESSES_PER_KEY
from faultline.history.operation import read as read_history
from faultline.history.recording import Environment
from faultline.models import Queue
from tests.history.simulated_keys import (
    BUGS,
    DATA_TYPES,
    LOSES_OLD_KEYS,
    OUTAGES,
    SHAPES,
    Scenario,
    Simulation,
    random_scenario,
)
from tests.support.records import fault_record

VALUES = itertools.count(1)


@pytest.mark.parametrize("bug", BUGS)
def test_a_bug_that_a_fixed_key_reveals_is_also_revealed_with_fresh_keys(bug):
    """Either kind of key misses a bug if the next write hides it, so three runs are allowed."""
    # With a fixed key, a broken log or queue can take minutes to check, unless its reads are stale.
    has_stale_reads = bug == BUGS[0]
    data_types = ["register", "log"] if has_stale_reads else ["register", "set", "counter"]
    revealed = 0
    for seed in range(10):
        scenario = random_scenario(seed, [bug], data_types)
        if Simulation(scenario, fixed_key="x").verdict().verdict == "invalid":
            runs = (Simulation(scenario._replace(seed=seed + offset)) for offset in range(3))
            assert any(run.verdict().verdict == "invalid" for run in runs), scenario
            revealed += 1
    assert revealed


@pytest.mark.parametrize("bug", BUGS)
def test_a_model_reveals_each_bug_with_fresh_keys(bug):
    scenario = Scenario("log", "reads first", "blocks the updates of h3", bug)
    assert Simulation(scenario).verdict().verdict == "invalid"


@pytest.mark.parametrize("data_type", DATA_TYPES)
def test_a_correct_store_is_valid(data_type):
    for seed, shape in enumerate(SHAPES):
        outage = OUTAGES[seed % len(OUTAGES)]
        assert Simulation(Scenario(data_type, shape, outage, seed=seed)).verdict(), shape


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("data_type", ["register", "log"])
def test_a_client_whose_updates_time_out_still_sees_stale_reads(data_type, shape):
    scenario = Scenario(data_type, shape, "blocks the updates of h3", BUGS[0])
    assert Simulation(scenario).verdict().verdict == "invalid"


@pytest.mark.parametrize("is_run_by_faultline", [True, False])
@pytest.mark.parametrize(
    ("data_type", "shape"),
    [
        ("register", "reads first"),
        ("register", "one reader"),  # the writers must not get there first
        ("log", "updates first"),
        ("queue", "at random"),
    ],
)
def test_loss_in_retired_keys_is_found(data_type, shape, is_run_by_faultline):
    scenario = Scenario(data_type, shape, "loses requests", LOSES_OLD_KEYS)
    scenario = scenario._replace(is_run_by_faultline=is_run_by_faultline)
    assert Simulation(scenario).verdict().verdict == "invalid"


@pytest.mark.parametrize("shape", SHAPES)
def test_a_run_that_lost_an_old_register_is_never_valid(shape):
    for seed in range(4):
        scenario = Scenario("register", shape, "loses requests", LOSES_OLD_KEYS, seed)
        simulation = Simulation(scenario)
        verdict = simulation.verdict()
        assert verdict.verdict == ("invalid" if simulation.deleted_keys else "valid"), seed


def use_register(history, store, steps="rw", prefix="x", suffix=""):
    """Run one iteration of a client, and return its key."""
    key = history.key(prefix)
    name = key + suffix
    for step in steps:
        if step == "r":
            with history.read(name) as read:
                read.value = store.get(name)
        else:
            value = next(VALUES)
            with history.write(name, value):
                store[name] = value
    return key


def read_back(history, iteration):
    history._keys.start_read_back(history.now())
    for _ in range(1000):
        if history._keys.read_back_progress() is None:
            history._keys.finish()
            return
        iteration()
    pytest.fail("The read-back did not end.")


def test_every_prefix_is_read_back_under_the_names_that_were_built_from_it():
    history = faultline.History()
    store = {}

    def iteration():
        return [use_register(history, store, prefix=prefix, suffix="/a") for prefix in ("x", "ax")]

    first_keys = iteration()
    for _ in range(200):
        iteration()
    for key in first_keys:
        del store[f"{key}/a"]
    read_back(history, iteration)

    reason = history.judge().reason
    assert all(f"'{key}/a' are not linearizable" in reason for key in first_keys)


def test_a_queue_is_read_back_to_its_last_item():
    history = faultline.History()
    queues = {}

    def call(method, *arguments):
        key = history.key("jobs")
        with history.call(key, method, *arguments) as operation:
            result = getattr(queues.setdefault(key, Queue()), method)(*arguments)
            if method == "get":
                operation.value = result

    first_key = history.key("jobs")
    for number in range(SUCCESSES_PER_KEY - 1):
        call("put", number)
    call("get")
    queues[first_key].items.pop()

    def iteration():
        call("get")
        call("put", "new")

    read_back(history, iteration)
    assert history.judge(model=Queue).verdict == "invalid"


def after_a_fault():
    """Return a history that has retired many keys and has just had a fault, with its store."""
    history = faultline.History()
    store = {}
    for _ in range(500):
        use_register(history, store)
    began = history.now()
    use_register(history, store)
    faults = [fault_record(began, history.now())]
    history._environment = Environment(lambda _: {"faults": faults, "failed": []})
    return history, store, faults


def test_old_keys_must_be_read_after_the_last_fault_even_in_a_saved_history(tmp_path):
    history, store, faults = after_a_fault()

    def verdicts():
        saved = read_history(history.save(tmp_path / "saved.jsonl").read_text(), strict=True)
        return history.judge(), judge(saved, faults=faults)

    use_register(history, store)
    for verdict in verdicts():
        assert verdict.verdict == "unknown"
        assert "did not read back" in verdict.reason

    for _ in range(100):
        use_register(history, store)
    assert all(verdicts())


def test_an_old_register_that_was_overwritten_unread_has_not_been_read_back():
    history, store, _ = after_a_fault()
    first_key = next(iter(store))
    with history.write(first_key, "hides the loss"):
        store[first_key] = "hides the loss"
    for _ in range(200):
        use_register(history, store)
    assert f"did not read back 1 old key from `history.key()`, such as {first_key!r}" in (
        history.judge().reason
    )


def test_a_retired_key_that_keeps_failing_prevents_a_valid_verdict_without_known_faults():
    history = faultline.History()
    store = {}
    first_key = history.key("x")
    for _ in range(SUCCESSES_PER_KEY):
        use_register(history, store)

    class DamagedStore(dict):
        def get(self, name):
            if name == first_key:
                raise OSError
            return super().get(name)

    damaged = DamagedStore(store)
    for _ in range(400):
        use_register(history, damaged, steps="r")
    assert "did not read back 1 old key" in history.judge().reason


@pytest.mark.parametrize("iterations", [["w"], ["wr"], ["r", "w"], ["rw", "rw", "rw", "w"]])
def test_a_register_that_could_be_overwritten_unread_is_never_retired(iterations):
    history = faultline.History()
    store = {}
    assert len({use_register(history, store, steps) for steps in iterations * 200}) == 1


def test_final_reads_get_the_newest_key():
    history = faultline.History()
    store = {}
    keys = list(dict.fromkeys(use_register(history, store) for _ in range(100)))
    read_back(history, lambda: use_register(history, store))
    assert {use_register(history, store) for _ in range(100)} == {keys[-1]}


def test_histories_do_not_share_keys():
    assert faultline.History().key("jobs") != faultline.History().key("jobs")


def test_threads_and_processes_move_on_to_a_new_key_together():
    history = faultline.History()
    assert history.key("x").startswith("x-0-")
    if not (child := os.fork()):
        with ThreadPoolExecutor(4) as pool:
            for _ in range(SUCCESSES_PER_KEY):
                pool.submit(use_register, history, {}, "r")
        os._exit(0)
    os.waitpid(child, 0)
    assert {history.key("x")[:4] for _ in range(20)} == {"x-0-", "x-1-"}


def test_unanswered_calls_go_to_spare_keys_until_the_outage_ends():
    history = faultline.History()
    keys = []
    for _ in range(100):
        keys.append(history.key("jobs"))
        with history.call(keys[-1], "put", 1):
            raise TimeoutError
    assert len(set(keys)) == len(keys)

    with history.call(history.key("jobs"), "put", 1):
        pass
    assert history.key("jobs") == keys[0]
