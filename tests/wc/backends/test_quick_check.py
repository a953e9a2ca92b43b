"""The quick check of Redis gives the same report as `redis_admin check`, or else none."""

import json
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from wc.backends.redis import quick_check
from wc.backends.redis.replica import local_server
from wc.cli import redis_admin

pytestmark = pytest.mark.cluster

PASSWORD = "admin-password"


class Server:
    def __init__(self, folder: Path) -> None:
        self.socket = folder / "reader.sock"
        self.config = folder / "redis.conf"
        self.password_file = folder / "password"
        self.password_file.write_text(f"{PASSWORD}\n")
        users = folder / "users.acl"
        users.write_text(f"user default off\nuser admin on >{PASSWORD} ~* &* +@all\n")
        self.config.write_text(
            f"port 0\nunixsocket {self.socket}\ndir {folder}\naclfile {users}\nmaxmemory 0\n"
        )
        self.process = subprocess.Popen(["redis-server", self.config], stdout=subprocess.PIPE)

    def connect(self):
        return local_server("h1", self.socket, "admin", PASSWORD)

    def execute(self, command):
        with closing(self.connect()) as replica:
            replica.client.execute_command(*command.split())

    def quick_check(self):
        return quick_check.main([str(self.socket), str(self.password_file), str(self.config)])


@pytest.fixture
def server():
    with TemporaryDirectory() as folder:  # pytest's paths can be too long for a socket
        server = Server(Path(folder))
        with server.process as process:
            try:
                assert any(b"ready to accept" in line.lower() for line in process.stdout)
                with closing(server.connect()) as replica:
                    replica.library.load(replica.client)
                yield server
            finally:
                process.kill()


@pytest.mark.parametrize(
    ("command", "changed"),
    [
        ("PING", []),
        ("FUNCTION FLUSH", []),
        ("CONFIG SET maxmemory 1gb", ["maxmemory"]),
        ("ACL SETUSER other on", ["user other"]),
        ("ACL SETUSER admin -del", ["user admin"]),
    ],
)
def test_both_checks_give_the_same_report(server, command, changed, monkeypatch, capsys):
    monkeypatch.setattr(quick_check, "ANSWER_SECONDS", 60)  # the machine may be busy
    server.execute(command)
    assert server.quick_check() == 0
    report = json.loads(capsys.readouterr().out)

    monkeypatch.setattr(redis_admin, "admin_server", lambda _: server.connect())
    assert report == redis_admin.check(None, server.config)
    assert report["changed"] == changed
    assert (report["library"] == report["needed"]) == (command != "FUNCTION FLUSH")


@pytest.mark.parametrize(
    "break_server",
    [
        pytest.param(lambda server: server.socket.unlink(), id="no socket"),
        pytest.param(lambda server: server.password_file.write_text("wrong"), id="wrong password"),
        pytest.param(lambda server: server.execute("ACL SETUSER admin -acl"), id="no permission"),
        pytest.param(lambda server: server.process.send_signal(signal.SIGSTOP), id="paused"),
    ],
)
def test_there_is_no_report_if_the_server_cannot_be_fully_checked(server, break_server, capsys):
    break_server(server)
    assert server.quick_check() == 1
    assert capsys.readouterr().out == ""


def test_the_quick_check_does_not_import_the_redis_client():
    code = f"import sys, {quick_check.__name__}; sys.exit('redis' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
