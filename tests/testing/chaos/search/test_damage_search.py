"""`corrupt` on the user's programs: a store that trusts its file, and one that checks it."""

from unittest.mock import Mock
from xmlrpc.client import ServerProxy

import pytest

import faultline
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.kinds import corrupt
from tests.runner.large import large
from tests.support.netns import netns_cluster

#: With --checked, the store refuses to start unless its log is intact. Any damage shows every time.
STORE = """
import sys, zlib
from pathlib import Path
from xmlrpc.server import SimpleXMLRPCServer

log = Path("log")
if not log.exists():
    log.write_text("start,")
    Path("sum").write_text(str(zlib.crc32(b"start,")))
if "--checked" in sys.argv and Path("sum").read_text() != str(zlib.crc32(log.read_bytes())):
    sys.exit("wrong checksum")

def add(value):
    with log.open("a") as file:
        file.write(value + ",")

def read_all():
    return [repr(value)[2:-1] for value in log.read_bytes().split(b",")[1:-1]]

server = SimpleXMLRPCServer((sys.argv[1], 7000), logRequests=False, allow_none=True)
server.register_function(add)
server.register_function(read_all)
server.serve_forever()
"""
COMMANDS = {"h1": "python3 store.py {address}", "h2": "python3 store.py {address} --checked"}
PROGRAMS = [{"name": "store", "command": COMMANDS, "ready": "tcp:7000"}]
pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("damage-search")]


def client(history, host):
    store = ServerProxy(f"http://{host.address}:7000")
    for value in history.values():
        with history.add("s", str(value)):
            store.add(str(value))
    with history.read_all("s") as read:
        read.value = store.read_all()


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    folder = tmp_path_factory.mktemp("damage")
    (folder / "store.py").write_text(STORE)
    with netns_cluster(
        folder, 2, programs=PROGRAMS, runs={"folder": str(folder / "runs")}
    ) as hosts:
        hosts.edit(lambda document: document["cluster"].update(counting=False))
        hosts.fab("provision")
        yield hosts


@pytest.fixture
def cluster(hosts):
    cluster = faultline.Cluster(hosts.path)
    cluster.restart(empty=True, setup=True)
    return cluster


def test_a_refusal_to_start_is_explained_until_the_data_is_deleted(cluster):
    (damage,) = cluster.corrupt(host="h2", files="log", seed=5)["damaged"]
    assert "not_ready" in damage
    records = cluster.faults()
    assert records["faults"][-1]["damage"].items() <= damage.items()
    with pytest.raises(faultline.Error, match="wrong checksum"):
        cluster.wait_ready()
    assert cluster.faults()["exits"][-1]["damaged_file"] == "log"
    assert not cluster.heal(all=True)["healed"]

    cluster.restart(empty=True)
    cluster.exec("rm sum", host="h2", process="store")
    with pytest.raises(faultline.Error):
        cluster.restart(host="h2")
    assert "damaged_file" not in cluster.faults()["exits"][-1]


@pytest.mark.parametrize("stopped_host", ["h2", "h1"])
def test_the_damage_is_not_blamed_while_another_fault_may_be_the_cause(
    hosts, cluster, stopped_host, monkeypatch
):
    monkeypatch.setattr(corrupt, "READY_SECONDS", 0.1)
    lines = []
    listener = Mock(say=lines.append)
    call = FaultCall(hosts.inventory, listener, host="h2", seed=5)
    stop = cluster.stop(host=stopped_host, for_=600)
    corrupt.corrupt(call, pattern="log", truncate=False, force=False)

    output = "\n".join(lines)
    assert f"another fault ({stop['faults'][0]['id']})" in output
    assert "--empty" not in output


@large
def test_lost_data_is_found_shrunk_and_replayed(cluster, monkeypatch):
    monkeypatch.setattr("faultline.testing.chaos.minimize.TRIES", (1,))
    monkeypatch.setattr("faultline.testing.chaos.minimize.REPLAYS", 0)
    load = {"clients": client, "hosts": "h1", "rate": 20}

    schedule = [(1, "corrupt --host h1 --files log --truncate --seed 1"), (3, "restart --host h2")]
    shrunk = cluster.chaos(**load, schedule=schedule, shrink_for="1h")
    assert repr(shrunk).startswith("invalid: 's' lost")
    assert shrunk.schedule == schedule[:1]
    assert "truncated 'log' from" in str(shrunk)
    assert repr(cluster.chaos(**load, replay=shrunk.run)).startswith("invalid: 's' lost")


@large
def test_a_refusal_to_start_is_a_note_and_does_not_affect_the_next_run(cluster):
    schedule = [(1, "corrupt --host h2 --files log")]
    verdict = cluster.chaos(clients=client, hosts="h1", rate=20, schedule=schedule, runs=2)
    assert verdict
    assert "store on h2 does not start with its damaged file" in str(verdict)


@large
def test_fab_chaos_lets_a_program_refuse_to_start_too(hosts, cluster, tmp_path):
    schedule = tmp_path / "schedule.toml"
    schedule.write_text('seconds = 1\n[[steps]]\nat = 0\nrun = "corrupt --host h2 --files log"')
    (run,) = hosts.json("chaos", "--schedule", str(schedule))["runs"]
    assert run["verdict"] == "valid"
    assert "store on h2 does not start with its damaged file" in str(run["evidence"]["notes"])
    assert "fab restart --empty --host h2 --process store" in hosts.error("chaos")
    assert '"old_byte"' in (hosts.inventory.runs.folder / run["run"] / "history.jsonl").read_text()
