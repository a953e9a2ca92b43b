"""`cluster.clients()`, which runs client processes on the hosts during a `with` block."""

from __future__ import annotations

import copy
import fcntl
import json
import mimetypes
import multiprocessing
import os
import platform
import re
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import random
from typing import Any
from unittest import mock

import psutil
import pytest
import redis
import requests

import faultline
from cgroups.processes import thread_states
from faultline.cluster.runs.log_lines import split_time
from faultline.history.operation import Operation, read
from faultline.models import Lock, Queue
from faultline.testing.client_arguments import plan_clients
from faultline.testing.clients.block import Clients, run_clients
from faultline.testing.clients.fork_server import SAFE_TO_FORK
from tests.runner.machine import require_x86_64
from tests.support.netns import netns_cluster, poll
from tests.testing import settings
from tests.testing.settings import DB

pytestmark = pytest.mark.cluster
REDIS = "redis-server --protected-mode no --port 7000"
KEY = str(uuid.uuid4())


@pytest.fixture(scope="module")
def inventory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The inventory of two running hosts, with a Redis server on h1."""
    folder = tmp_path_factory.mktemp("clients")
    tables: dict[str, Any] = {
        "programs": [{"name": "store", "command": REDIS, "hosts": ["h1"], "ready": "tcp:7000"}],
        "runs": {"folder": str(folder / "runs")},
    }
    with netns_cluster(folder, 2, **tables) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        yield cluster.path


@pytest.fixture
def cluster(inventory: Path) -> faultline.Cluster:
    """A cluster that skips plotting timelines, because each plot takes over a second."""
    cluster = faultline.Cluster(inventory)
    cluster.timeline = lambda run: {"html": inventory.parent / "runs" / run / "timeline.html"}
    return cluster


def operations(history: faultline.History) -> list[Operation]:
    return read(history.lines())


def source_address(other: str) -> str:
    with socket.create_connection((other, 7000), timeout=30) as connection:
        return connection.getsockname()[0]


def add_to_set(history: Any, host: Any) -> None:
    address = ThreadPoolExecutor(1).submit(source_address, host.addresses["h1"]).result()
    print("I am", address, socket.gethostname())
    store = redis.Redis(host.addresses["h1"], 7000, socket_timeout=0.3, retry=None)
    for value in history.values():
        with history.add("s", value):
            store.sadd("s", value)
    with history.read_all("s") as found:
        found.value = redis.Redis(host.addresses["h1"], 7000).sscan_iter("s")


def test_clients_run_inside_their_hosts(inventory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """When the clients finish, the logs, the verdict and the timeline are saved as a run."""
    # The log must be in order even if the thread that copies it gets no CPU time.
    monkeypatch.setattr("provision.agent.programs.capture.Capture.start", lambda _: None)
    cluster = faultline.Cluster(inventory)

    def since(moment: float, result: str) -> set[str]:
        """Return the clients that started an operation after ``moment`` and got ``result``."""
        ended = (one for one in operations(history) if one.result == "ok" or one.error)
        return {one.process for one in ended if one.began > moment and one.result == result}

    names, began = {"h1.1", "h1.2", "h2.1", "h2.2"}, time.time()
    with cluster.clients(add_to_set, per_host=2, rate=10, no_answer=redis.RedisError) as history:
        assert since(0, "ok") | since(0, "unknown") == names
        # Only the clients on h2 lose their connection to Redis.
        with cluster.partition(isolate="h2", for_="5m", unmeasured=True):
            cut = history.now()
            poll(lambda: since(cut, "unknown") >= {"h2.1", "h2.2"} and since(cut, "ok"))
            assert since(cut, "ok") <= {"h1.1", "h1.2"}
        healed = history.now()
        poll(lambda: since(healed, "ok") == names)
    verdict = history.judge()
    assert verdict, verdict
    assert verdict.evidence.faults

    # Values are unique, and every client's final read comes after the last add.
    added = [one for one in operations(history) if one.kind == "add"]
    reads = [one for one in operations(history) if one.kind == "read_all"]
    assert len({one.value for one in added}) == len(added)
    assert {one.process for one in reads} == names
    assert max(one.ended for one in added) < min(one.began for one in reads)

    at, text = split_time((history.run / "client-h2.1.log").read_text())
    assert text == "I am 198.18.0.2 h2\n"
    assert began < at < verdict.start
    # The log is saved without the lines from before the block.
    assert "Ready to accept" in str(cluster.logs(process="store")["lines"])
    assert "Ready to accept" not in (history.run / "h1-store.log").read_text()
    assert json.loads((history.run / "verdict.json").read_text())["verdict"] == "valid"
    assert {path.suffix for path in history.run.glob("timeline.*")} == {".html", ".png"}
    outage = history.judge_availability(within=0.1, clients="h2")
    assert outage.verdict == "invalid"
    assert "had no successful operation" in (history.run / "timeline.html").read_text()
    with pytest.raises(faultline.Error, match=r"(?s)had no successful operation.*>>>"):
        cluster.check(run=history.run)


class Stack(Queue):
    def get(self) -> object:
        return self.items.pop()


def use_queue(history: Any, host: Any) -> None:
    store = redis.Redis(host.addresses["h1"], 7000, retry=None)
    for value in history.values():
        for item in (f"{value}a", f"{value}b"):
            with history.call(KEY, "put", item):
                store.rpush(KEY, item)
        for _ in range(2):
            with history.call(KEY, "get") as get:
                get.value = store.lpop(KEY)


def saved_reason(history: Any) -> str:
    return json.loads((history.run / "verdict.json").read_text())["reason"]


def test_a_verdict_with_a_model_replaces_the_saved_one_but_does_not_hide_an_outage(
    cluster: faultline.Cluster,
) -> None:
    clients = cluster.clients(use_queue, hosts="h2", rate=10)
    with clients as history, cluster.pause(process="store", for_="5m"):
        paused_at = history.now()
        # A call that is still running is listed as ending now.
        poll(lambda: any(call.ended - max(call.began, paused_at) > 0.5 for call in history))
    assert "model" in saved_reason(history)

    valid = history.judge(model=Queue)
    assert valid
    assert saved_reason(history) == valid.reason

    outage = history.judge_availability(within=0.2)
    assert history.judge(model=Queue)
    assert saved_reason(history) == outage.reason

    invalid = history.judge(model=Stack)
    assert (invalid.verdict, saved_reason(history)) == ("invalid", invalid.reason)
    assert "Stack" in (history.run / "timeline.html").read_text()

    assert history.judge(model=Queue)
    assert saved_reason(history) == outage.reason


def test_a_violation_that_is_found_inside_the_block_is_saved(cluster: faultline.Cluster) -> None:
    with cluster.clients(use_queue, hosts="h2", rate=10) as history:
        invalid = history.judge(model=Stack)
    assert (invalid.verdict, saved_reason(history)) == ("invalid", invalid.reason)


def test_a_hung_client_is_killed_along_with_its_children(
    cluster: faultline.Cluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def hangs(history: Any, host: Any) -> None:
        for number, value in enumerate(history.values()):
            with history.write("x", value):
                if number == 1:
                    if not os.fork():
                        (tmp_path / "new").write_text(str(os.getpid()))
                        (tmp_path / "new").rename(tmp_path / "child")
                    threading.Event().wait()

    with cluster.clients(hangs, hosts="h2", timeout=0.5) as history:
        poll((tmp_path / "child").exists)
    assert [(one.value, one.result, one.error) for one in operations(history)] == [
        ("h2-0", "ok", ""),
        ("h2-1", "unknown", "the client was killed"),
    ]
    assert "client h2 hung and was killed after 0.5 s" in caplog.text
    assert re.search(r'test_clients.py", line \d+ in hangs', caplog.text)
    child = int((tmp_path / "child").read_text())

    def has_exited() -> bool:
        try:
            return psutil.Process(child).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    poll(has_exited)


def test_the_verdict_names_a_client_that_never_got_a_response(cluster: faultline.Cluster) -> None:
    def tries_once(history: Any, host: Any) -> None:
        with history.write("x", host.name):
            if host.name == "h2":
                raise TimeoutError
        for _ in history.values():
            if host.name == "h1":
                with history.read("x") as found:
                    found.value = "h1"

    with cluster.clients(tries_once) as history:
        pass
    assert history.run
    saved = json.loads((history.run / "verdict.json").read_text())
    assert saved["reason"] == history.judge().reason == "client h2 never succeeded: TimeoutError"


def test_the_context_manager_raises_if_a_client_raises(cluster: faultline.Cluster) -> None:
    async def divides(history: Any, host: Any) -> None:
        for _ in history.values():
            pass
        _ = 1 / (host.name == "h1")

    with pytest.raises(faultline.Error) as raised, cluster.clients(divides):
        pass
    assert str(raised.value).startswith("Client h2 failed:\nTraceback")
    assert '1 / (host.name == "h1")' in str(raised.value)
    assert str(raised.value).endswith("ZeroDivisionError: division by zero")


def test_the_context_manager_raises_if_a_client_records_nothing(cluster: faultline.Cluster) -> None:
    idle = pytest.raises(faultline.Error, match="No operations were recorded by h1, h2")
    with idle, cluster.clients(lambda history, host: None):
        pass


def test_invalid_arguments_are_rejected_before_clients_start(cluster: faultline.Cluster) -> None:
    lock = threading.Lock()
    for function, options, message in (
        (add_to_set, {"hosts": ["h3"]}, "h3"),
        (add_to_set, {"rate": 0}, "rate must be .*, got '?0"),
        (lambda host: None, {}, "function .*history, host"),
        (lambda history, host: (yield), {}, "generator.* history.values"),
        (lambda history, host: lock, {}, "Cannot send `lock` .* inside the client function"),
        (lambda history, host: lambda: DB, {}, "Cannot send `DB` "),
    ):
        with pytest.raises(faultline.Error, match=message), cluster.clients(function, **options):
            pass


def test_a_client_explains_why_it_cannot_stop_at_a_breakpoint(cluster, monkeypatch):
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)

    def stops(history, host):
        breakpoint()
        print("went on")

    error = pytest.raises(faultline.Error, match=r"cannot use breakpoint\(\).* Use print\(\)")
    with error, cluster.clients(stops, hosts="h1"):
        pass


def test_the_modules_that_clients_inherit_hold_no_threads_or_connections():
    program = (
        f"import psutil, {', '.join(SAFE_TO_FORK)}; process = psutil.Process();"
        " print(process.num_threads(), len(process.net_connections('all')))"
    )
    output = subprocess.check_output([sys.executable, "-c", program], stdin=subprocess.DEVNULL)
    assert output.split() == [b"1", b"0"]


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forks_of_the_test_can_share_a_plan_and_pass_on_their_own_environment(cluster, tmp_path):
    def client(history, host):
        with history.write("seen", [os.environ["COPY"], platform.node()]):
            pass

    def run(copy_name):
        os.environ["COPY"] = copy_name
        socket.setdefaulttimeout(60)
        history = Clients(cluster, plan.hosts_by_client, ())
        with run_clients(cluster, cluster._inventory, plan, history, tmp_path):
            pass
        assert [operation.value for operation in history] == [[copy_name, "h2"]]
        plan.server.close()

    plan = plan_clients(cluster._inventory, client, hosts="h2")
    for copy_name in ("first", "second"):
        worker = multiprocessing.get_context("fork").Process(target=run, args=[copy_name])
        worker.start()
        worker.join()
        assert worker.exitcode == 0

    plan.server.close()


def visible_values():
    return {
        "global": KEY,
        "another module": settings.KEY,
        "patched": settings.LEVEL,
        "deleted": hasattr(settings, "DELETED"),
        "mutated": settings.OPTIONS,
        "class": settings.Store.prefix,
        "default": settings.Request().key,
        "default factory": settings.Request().tags,
        "closure": settings.closure(),
        "cached": settings.run_id(),
        "sentinel": settings.is_unset(),
        "ellipsis": settings.PLACEHOLDER is ...,
        "unchanged and unpicklable": settings.STATE.quorum,
        "library module": redis.VERSION,
        "library class": redis.Redis().ping(),
        "library dict": mimetypes.suffix_map.get(".level"),
        "attribute of a library dict": requests.status_codes.codes.get("level"),
        "environment": os.environ["LEVEL"],
    }


def reports_values(history, host):
    with history.write("values", visible_values()), history.write("random", random()):
        pass


@pytest.mark.parametrize("level", ["very/strong"])
def test_clients_see_the_same_values_as_the_test(cluster, monkeypatch, level):
    """The values are random or patched, so a client cannot get them by importing the modules."""
    settings.OPTIONS["quorum"] = 2
    settings.PLACEHOLDER = ...
    settings.run_id()
    monkeypatch.setattr(settings, "LEVEL", level)
    monkeypatch.delattr(settings, "DELETED")
    monkeypatch.setattr(settings, "DB", redis.Redis(db=2))
    monkeypatch.setattr(redis, "VERSION", level)
    monkeypatch.setattr(requests.status_codes.codes, "level", level, raising=False)
    monkeypatch.setenv("LEVEL", level)
    with (
        mock.patch("redis.Redis.ping", lambda _: level),  # noqa: PT008 - must be picklable
        mock.patch.dict(mimetypes.suffix_map),
    ):
        mimetypes.suffix_map[".level"] = level
        with cluster.clients(reports_values) as history:
            expected = visible_values()
    assert [one.value for one in operations(history) if one.of == "values"] == [expected] * 2
    # The random number generator is not copied, so each client draws a different number.
    assert len({one.value for one in operations(history) if one.of == "random"}) == 2
    assert history.run.name.startswith("test_clients_see_the_same_values_as_the_test-very-strong-")

    # If a patched value cannot be copied, the client fails instead of using the original value.
    error = pytest.raises(faultline.Error, match=r"settings\.DB cannot be pickled")
    with error, cluster.clients(lambda history, host: settings.DB.ping(), hosts="h1"):
        pass


def test_a_client_names_a_changed_value_that_cannot_be_pickled(cluster):
    """The test assigns the value without monkeypatch, and only a part of it differs."""
    settings.STATE.quorum = 2
    try:
        error = pytest.raises(faultline.Error, match=r"settings\.STATE cannot be pickled")
        with error, cluster.clients(lambda history, host: settings.STATE.quorum, hosts="h1"):
            pass
    finally:
        settings.STATE.quorum = 1


def test_clients_can_be_paused_and_killed(inventory):
    cluster = faultline.Cluster(inventory)

    def started(client):
        return sum(one.process == client for one in operations(history))

    def wait_for_progress(client):
        before = started(client)
        poll(lambda: started(client) > before + 5)

    def client(history, host):
        store = redis.Redis(host.addresses["h1"], 7000, socket_timeout=60)
        for value in history.values():
            with history.add("faulty", value):
                store.sadd("faulty", value)
                if value == "h2.1-1":
                    threading.Event().wait()
        with history.read_all("faulty") as found:
            found.value = store.smembers("faulty")

    with cluster.clients(client, hosts="h2", per_host=2, rate=20, timeout=60) as history:
        # A client restarts after it is killed in the middle of an operation.
        poll(lambda: started("h2.1") == 2)
        cluster.kill(process="client")
        wait_for_progress("h2.1")

        # Each fault stops only the targeted client, and only until the `with` block ends.
        for fault in (cluster.pause, cluster.kill):
            with fault(host="h2", process="client-2", for_="5m"):
                before = started("h2.2")
                wait_for_progress("h2.1")
                assert started("h2.2") == before
            wait_for_progress("h2.2")
        with pytest.raises(faultline.Error, match="No client is running on h1"):
            cluster.pause(host=["h1", "h2"], process="client")
        with pytest.raises(faultline.Error, match="cannot target a client"):
            cluster.stop(process="client")

        # The clients should make their final reads even if these faults are never healed.
        cluster.pause(process="client-1", for_="5m")
        cluster.kill(process="client-2", for_="5m")
    assert (verdict := history.judge()), verdict
    assert sum(one.kind == "read_all" for one in operations(history)) == 2
    added = [one for one in operations(history) if one.kind == "add"]
    assert len({one.value for one in added}) == len(added)
    (interrupted,) = (one for one in added if one.value == "h2.1-1")
    assert (interrupted.result, interrupted.error) == ("unknown", "the client was killed")
    for text in ("client-1 killed by SIGKILL", "client-2 stopped by SIGSTOP"):
        assert text in str(verdict)
        assert text in (history.run / "timeline.html").read_text()


def test_a_client_can_pause_itself(cluster):
    def client(history, host):
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        for value in history.values():
            with history.write("pid", os.getpid()):
                if value == "h1-1":
                    history.pause(300)

    with cluster.clients(client, hosts="h1") as history:
        # All of the client's threads stop in the middle of the second write.
        poll(lambda: set(thread_states(operations(history)[0].value)) == {"T"})
        assert [one.result for one in operations(history)] == ["ok", "unknown"]
        assert cluster.resume(process="client")["healed"]
        poll(lambda: len(operations(history)) > 2)
    (pause,) = history.judge().evidence.faults
    assert pause.text == "h1 client-1 stopped by SIGSTOP"


def test_a_fault_context_manager_raises_if_someone_else_heals_the_fault(cluster):
    other_user = copy.copy(cluster)
    for fault, command in (
        (lambda: cluster.partition(isolate="h2", unmeasured=True, for_="5m"), "heal"),
        (lambda: cluster.pause(for_="5m"), "kill"),
    ):
        with pytest.raises(faultline.Error, match="Someone else healed it"), fault():
            other_user.run(command)
        cluster.wait_ready()
        # A test may heal its own fault early without an error.
        with fault():
            cluster.run(command)
    cluster.wait_ready()


@pytest.mark.parametrize("effect", [{}, {"reset": True}])
def test_measuring_a_partition_does_not_count_as_its_traffic(cluster, effect):
    with cluster.partition(isolate="h2", port=7001, for_="5m", **effect):
        active = cluster.faults()["faults"][-2:]
    assert [one["packets"] for one in (*active, *cluster.faults()["faults"][-2:])] == [0] * 4


@pytest.mark.parametrize(("allow", "expected"), [(None, "unknown"), ("stopped-clients", "valid")])
def test_the_block_waits_for_recovery_and_notices_a_client_that_left(cluster, allow, expected):
    key = str(uuid.uuid4())

    def client(history, host):
        store = redis.Redis(host.addresses["h1"], 7000, socket_timeout=60)
        for value in history.values():
            with history.write(key, value):
                store.set(key, value)
            with history.read(key) as found:
                found.value = store.get(key)
            if host.name == "h2":
                return

    with cluster.clients(client, rate=2, allow=allow) as history, cluster.pause(for_="5m"):
        poll(lambda: operations(history)[-1].result == "unknown")
    verdict = history.judge()
    assert verdict.verdict == expected
    assert allow or verdict.reason.startswith("client h2 did not keep working to the end")
    assert json.loads((history.run / "verdict.json").read_text())["verdict"] == expected


@pytest.mark.parametrize(("fault", "expected"), [("kill", "valid"), ("pause", "invalid")])
def test_a_lock_may_end_when_its_holder_is_killed_but_not_while_it_is_paused(
    cluster, tmp_path, fault, expected
):
    file = tmp_path / "lock"
    file.touch()
    held = tmp_path / "held"

    def client(history, host):
        for value in history.values():
            with open(file) as lock:
                with history.call("lock", "acquire", value) as acquire:
                    try:
                        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                        acquire.value = True
                    except BlockingIOError:
                        acquire.fail()
                if acquire.result != "ok":
                    continue

                if host.name == "h1" and (tmp_path / "hold").exists() and not held.exists():
                    held.touch()
                    poll((tmp_path / "go on").exists)
                with history.call("lock", "release", value):
                    fcntl.flock(lock, fcntl.LOCK_UN)

    def has_passed_on() -> bool:
        acquired = [call for call in history if call.method == "acquire" and call.result == "ok"]
        return any(call.process == "h2" and call.began > since for call in acquired)

    with cluster.clients(client) as history:
        (tmp_path / "hold").touch()
        poll(held.exists)
        since = history.now()
        if fault == "kill":
            cluster.kill(host="h1", process="client")
            poll(has_passed_on)
        else:
            with cluster.pause(host="h1", process="client"):
                (tmp_path / "new").touch()
                (tmp_path / "new").replace(file)  # the lock expires behind its holder's back
                poll(has_passed_on)
        (tmp_path / "go on").touch()

    assert history.judge(model=Lock).verdict == expected
    model = "faultline.models:Lock"
    rechecked = cluster.run("check", "--run", history.run, "--model", model, codes=(0, 1))
    assert rechecked["verdict"] == expected


def test_a_forward_step_of_the_servers_clock_lets_two_clients_hold_a_redis_lock(cluster):
    require_x86_64()
    key = str(uuid.uuid4())

    def client(history, host):
        lock = redis.Redis(host.addresses["h1"], 7000).lock(key, timeout=1800)
        for value in history.values():
            with history.call("lock", "acquire", value) as acquire:
                acquire.value = lock.acquire(blocking=False)
                if not acquire.value:
                    acquire.fail()
            if acquire.value:
                return  # without releasing the lock

    def holders():
        return {call.process for call in history if call.result == "ok"}

    with cluster.clients(client, rate=20, allow=["stopped-clients", "no-recovery"]) as history:
        poll(holders)
        with cluster.skew_clock(host="h1", forward="1h", for_="10m"):
            poll(lambda: holders() == {"h1", "h2"})
    verdict = history.judge(model=Lock)
    assert (verdict.verdict, verdict.anomalies) == ("invalid", ("not-linearizable",))


def test_a_skewed_client_sees_the_step_but_its_history_stays_on_real_time(cluster):
    require_x86_64()

    def client(history, host):
        for _ in history.values():
            with history.write(host.name, time.time()):
                pass

    def hours_behind(host):
        writes = [write for write in history if write.of == host]
        return [round((time.time() - write.value) / 3600) for write in writes]

    with cluster.clients(client, rate=20) as history:
        with cluster.skew_clock(host="h2", process="client", back="1h", for_="10m"):
            poll(lambda: hours_behind("h2")[-1:] == [1])
        poll(lambda: hours_behind("h2")[-1:] == [0])
    assert set(hours_behind("h1")) == {0}
    assert all(0 <= write.began <= write.ended <= history.now() for write in history)


def use_fresh_registers(history: Any, host: Any) -> None:
    store = redis.Redis(host.addresses["h1"], 7000)
    for value in history.values():
        key = history.key("fresh")
        with history.read(key) as found:
            found.value = store.get(key)
        with history.write(key, value):
            store.set(key, value)


def test_clients_read_back_their_old_keys_before_they_stop(cluster: faultline.Cluster) -> None:
    """The second block has new keys, and all of them are read back although there is no fault."""
    used_keys: set[str] = set()
    for _ in range(2):
        with cluster.clients(use_fresh_registers, rate=500) as history:
            poll(lambda: len({operation.of for operation in history}) > 5)
            left_at = history.now()
        assert history.judge()

        keys = {operation.of for operation in history if operation.began < left_at}
        assert keys <= {operation.of for operation in history if operation.began > left_at}
        assert keys.isdisjoint(used_keys)
        used_keys = keys
