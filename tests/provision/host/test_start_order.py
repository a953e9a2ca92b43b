"""Starting programs in the order of the inventory, and waiting for only some of them."""

import pytest

from provision.agent.programs.lifecycle import DeferPrograms
from provision.host.programs import start_order
from provision.inventory.inventory_file import load
from tests.provision.support import provision, run_only
from tests.support.netns import netns_cluster

SERVE = "exec python3 -m http.server"
#: The port that `app` needs opens late. Without an order, `app` would exit several times.
DB = {
    "name": "db",
    "hosts": ["h2"],
    "command": f"sh -c 'sleep 2; {SERVE} 5000'",
    "ready": "tcp:5000",
}
APP = {
    "name": "app",
    "hosts": ["h1"],
    "command": f"bash -c 'echo >>starts; : </dev/tcp/{{h2}}/5000 && {SERVE} 8000'",
    "ready": "tcp:8000",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with netns_cluster(tmp_path_factory.mktemp("order"), hosts=2) as cluster:
        cluster.edit(lambda document: document["cluster"].update(ready_seconds=3600))
        yield cluster


@pytest.mark.cluster
def test_a_program_starts_once_after_its_dependency_on_another_host(cluster):
    run_only(cluster, DB, APP)
    starts = cluster.folder("h1") / "programs/app/starts"
    provision(cluster)
    assert starts.read_text() == "\n"
    assert provision(cluster).changed == 0
    cluster.fab("restart")
    assert starts.read_text() == "\n\n"
    cluster.fab("restart", "--empty")
    assert starts.read_text() == "\n"


@pytest.mark.cluster
def test_wait_ready_ignores_the_programs_and_hosts_that_are_not_selected(cluster):
    run_only(cluster, DB, APP)
    provision(cluster)
    cluster.fab("pause", "--process", "app", "--for", "1h")
    try:
        cluster.fab("wait-ready", "--process", "db")
        cluster.fab("wait-ready", "--host", "h2")
        answer = cluster.json("wait-ready", "--process", "db,app", "--timeout", "0", code=1)
        assert answer["not_ready"] == {"h1": {"app": "is paused"}}
        error = cluster.fab("wait-ready", "--process", "db", "--host", "h1", code=2).stderr
        assert "Choose from app" in error
    finally:
        cluster.fab("resume")


@pytest.mark.cluster
def test_a_deferred_program_starts_at_the_deadline_if_nothing_releases_it(cluster):
    run_only(cluster, DB, APP)
    provision(cluster)
    DeferPrograms(seconds={"app": 1}).run(str(cluster.folder("h1")))
    cluster.fab("kill", "--process", "app")
    cluster.fab("wait-ready")


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("port", "condition"),
    [(8001, ": </dev/tcp/h1/8001"), (8002, "true")],
    ids=["exits", "listens"],
)
def test_a_program_that_stalls_without_a_later_one_does_not_hold_it_up(
    cluster, port, condition, monkeypatch
):
    """Only its files show that the proxy needs the backend."""
    monkeypatch.setattr(start_order, "STALLED_SECONDS", 0)
    cluster.path.with_name("proxy.sh").write_text(f"{condition} && {SERVE} 5000")
    cluster.path.with_name("check.sh").write_text(f": </dev/tcp/h1/{port} </dev/tcp/h2/5000")
    proxy = DB | {"name": "proxy", "command": "bash proxy.sh", "ready": "run:bash check.sh"}
    backend = {"name": "backend", "hosts": ["h1"], "command": f"python3 -m http.server {port}"}
    run_only(cluster, proxy, backend)
    assert any("proxy is not ready" in note for note in provision(cluster).notes)


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        pytest.param(["a", "b {h1}", "c {h2}", "d"], ["", "a", "ab", "abc"], id="chain"),
        pytest.param(["a {h3}", "b", "c", "d"], ["", "", "b", "abc"], id="later-host"),
        pytest.param(["a --to=:7003", "b", "c", "d"], ["", "", "b", "bc"], id="later-port"),
        pytest.param(["a h2,h3", "b h1", "c h1", "d"], ["", "", "", "abc"], id="one-cluster"),
    ],
)
def test_a_program_is_not_awaited_before_a_program_that_it_refers_to(tmp_path, commands, expected):
    """The programs a, b, c and d run on h1, h2, h3 and h1, and use the ports 7000 to 7003."""
    tables = (
        f'[[programs]]\nname = "{command[0]}"\ncommand = "{command}"\n'
        f'hosts = ["h{number % 3 + 1}"]\nready = "tcp:{7000 + number}"\n'
        for number, command in enumerate(commands)
    )
    (path := tmp_path / "order.toml").write_text(f'[cluster]\nname = "order"\n{"".join(tables)}')
    assert list(map("".join, start_order.prerequisites(load(path)).values())) == expected
