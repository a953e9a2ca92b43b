"""Installing Raft's files in the cache and on a host. A stub stands in for the RedisRaft module."""

import hashlib
import io
import shutil
import subprocess
import tarfile
import threading
from dataclasses import replace
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest

from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.questions import lab4
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from provision import provisioning
from provision.agent.facts import PathFact
from provision.host.facts import Facts
from provision.host.installation import raft_files
from provision.host.operations import NoOp, WriteFile
from provision.host.plan import Options
from provision.inventory.inventory_file import load
from provision.software import raft, raft_install
from tests.runner.machine import needs_program
from tests.support.netns import write_inventory

pytestmark = [needs_program(name) for name in ("cc", "make", "redis-server")]

#: A module named "raft" that only accepts the `raft.addr` setting.
STUB = """
static void *get(void) { return 0; }
static int set(void) { return 0; }
int RedisModule_OnLoad(void **context) {
    int (*find)(const char *, void *) = context[0];
    int (*name)(void *, const char *, int, int), (*load)(void *);
    int (*setting)(void *, const char *, const char *, int, void *, void *, void *, void *);
    find("RedisModule_SetModuleAttribs", &name);
    find("RedisModule_RegisterStringConfig", &setting);
    find("RedisModule_LoadConfigs", &load);
    name(context, "raft", 1, 1);
    return setting(context, "addr", "", 0, get, set, 0, 0) || load(context);
}
"""
SERVER = shutil.which("redis-server")


@pytest.fixture(scope="module")
def module(tmp_path_factory):
    path = tmp_path_factory.mktemp("stub") / "stub.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-o", path, "-xc", "-"], input=STUB, text=True, check=True
    )
    return str(path)


@pytest.fixture(autouse=True)
def empty_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "my cache"))


@pytest.fixture
def source(tmp_path):
    """A source tree whose build copies the system's Redis."""
    folder = tmp_path / f"redis-{raft_install.REDIS}"
    (folder / "src").mkdir(parents=True)
    (folder / "src/server.c").touch()
    (folder / "src/Makefile").write_text(f"redis-server:\n\tcp {SERVER} $@\n")
    return folder


@pytest.fixture
def checksum(tmp_path, source, monkeypatch):
    """Serve the source tree in place of the real download, and return its checksum."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz") as archive:
        archive.add(source, source.name)
    (tmp_path / "redis.tar.gz").write_bytes(content.getvalue())
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        url = f"http://127.0.0.1:{server.server_port}/redis.tar.gz"
        monkeypatch.setattr(raft_install, "URL", url)
        yield hashlib.sha256(content.getvalue()).hexdigest()
        server.shutdown()


@pytest.fixture
def inventory(tmp_path):
    document = {
        "cluster": {"name": "lab", "connection": "netns"},
        "redis": {"replication": "raft"},
        "hosts": [{"name": "h1", "address": "198.18.0.1"}],
    }
    found = load(write_inventory(tmp_path / "inventory.toml", document).path)
    hosts = (replace(found.hosts[0], data=str(tmp_path)),)
    return replace(found, cluster=replace(found.cluster, one_user=True), hosts=hosts)


def install(module, server=None, source=None):
    return raft_install.run(module, server, source, Listener())


def cached():
    return {path.name: path.read_bytes() for path in raft.path(raft.SERVER).parent.iterdir()}


def test_redis_is_downloaded_and_built_only_once(module, checksum, tmp_path, monkeypatch):
    monkeypatch.setattr(raft_install, "SHA256", checksum)
    assert "RSALv2" in " ".join(install(module).text)
    (tmp_path / "redis.tar.gz").unlink()
    install(module)
    assert cached() == {
        raft.SERVER: Path(SERVER).read_bytes(),
        raft.MODULE: Path(module).read_bytes(),
    }


def test_a_download_with_the_wrong_checksum_is_refused(module, checksum):
    with pytest.raises(CommandError, match=f"must be {raft_install.SHA256}, got {checksum}"):
        install(module)
    assert cached() == {}


def test_a_source_directory_is_built_without_being_changed(module, source):
    install(module, source=str(source))
    assert raft.SERVER in cached()
    assert not (source / "src/redis-server").exists()


def test_a_failed_installation_keeps_the_previous_files(module, source):
    install(module, SERVER)
    before = cached()
    with pytest.raises(CommandError, match=r"Can't load module from redisraft\.so"):
        install(shutil.which("true"))
    with pytest.raises(CommandError, match="--server must be a compiled"):
        install(module, __file__)
    (source / "src/Makefile").write_text("redis-server:\n\techo no headers >&2; false\n")
    with pytest.raises(CommandError, match="Could not build Redis:\nno headers"):
        install(module, source=str(source))
    assert cached() == before


def test_provisioning_names_the_command_if_the_files_are_missing_or_lack_tls(inventory, module):
    with pytest.raises(CommandError, match="Run `fab install-raft"):
        provisioning.run(inventory, [], Options(check=True), Listener())
    assert not install(module, SERVER).answer["tls"]
    with_tls = replace(inventory, redis=replace(inventory.redis, tls=True))
    with pytest.raises(CommandError, match=r"built without TLS.*`fab install-raft"):
        provisioning.run(with_tls, [], Options(check=True), Listener())


def test_a_host_keeps_its_files_unless_the_new_ones_run_there(inventory, module):
    host = inventory.hosts[0]
    (etc := Path(inventory.folder(host), "etc")).mkdir(parents=True)

    def provision():
        digests = {str(p): hashlib.sha256(p.read_bytes()).hexdigest() for p in etc.iterdir()}
        paths = {p: PathFact("file", "755", "root", "root", "", d) for p, d in digests.items()}
        actions = list(raft_files.stage(inventory, host).actions(Facts(paths=paths)))
        for action in actions:
            if isinstance(action, WriteFile):
                Path(action.path).write_bytes(action.content)
                Path(action.path).chmod(action.mode)
            elif not isinstance(action, NoOp):
                subprocess.run(["sh", "-c", action.command], check=True)
        return actions

    install(module, SERVER)
    working = cached()
    provision()
    assert all(isinstance(action, NoOp) for action in provision())
    raft.path(raft.MODULE).write_text("for another kind of machine")
    with pytest.raises(subprocess.CalledProcessError):
        provision()
    assert {path.name: path.read_bytes() for path in etc.iterdir()} == working


def test_lab_4_replaces_sentinel_and_its_results_once_raft_is_installed(module):
    result = ExperimentResult("synchronous", "Lab 4", "Why?", "seconds", True, 1, 3, "a machine")
    result.conditions = ["[redis] replication = wait"]
    assert (lab4.majority_settings(), lab4.predates_raft(result)) == (
        {"replication": "wait"},
        False,
    )
    install(module, SERVER)
    assert (lab4.majority_settings(), lab4.predates_raft(result)) == ({"replication": "raft"}, True)
