"""Each host's programs get their own hostname, /etc/hosts, passwd entry and shared memory."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

import faultline
from provision.agent.programs import isolation
from tests.provision.support import provision, run_only
from tests.runner.machine import require_root, skip
from tests.support.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster

#: A script that starts PostgreSQL. Every host uses the same default port and socket folder.
POSTGRES = """
set -e
rm -rf db.new
PATH=$(echo /usr/lib/postgresql/*/bin | tr ' ' :):$PATH
[ -d db ] || { cp -r "$2" db.new && chmod 700 db.new && mv db.new db; }
exec postgres -D db -h "$1"
"""


def test_each_host_has_its_own_hostname_and_can_resolve_its_peers(tmp_path: Path) -> None:
    before = socket.gethostname(), Path("/etc/hosts").read_bytes()
    ask = "echo $(hostname; getent -s files hosts h2)"
    with TemporaryDirectory(dir="/dev/shm") as memory, TemporaryDirectory(dir="/tmp") as files:
        for folder in (memory, files):
            Path(folder).chmod(0o777)
        command = f"sh -c '{ask} | tee {memory}/{{host}} >{files}/{{host}}; exec sleep 9999'"
        with netns_cluster(tmp_path, 2) as cluster:
            run_only(cluster, {"name": "who", "command": command})
            provision(cluster)
            # A program whose command mentions /dev/shm should get the machine's shared /dev/shm
            # instead of a private one.
            for host in ("h1", "h2"):
                for path in (Path(memory, host), Path(files, host)):
                    poll(lambda path=path: path.exists() and path.read_text())
                    assert path.read_text() == f"{host} 198.18.0.2 h2\n"
            assert cluster.json("exec", "--host", "h1", ask)["output"] == "h1 198.18.0.2 h2\n"
            with faultline.Cluster(cluster.path).connection("h2") as connection:
                assert connection.run("hostname", hide=True, in_stream=False).stdout == "h2\n"
            assert (socket.gethostname(), Path("/etc/hosts").read_bytes()) == before


def shared_memory() -> set[tuple[str, int]]:
    """Return a (name, owner) pair for each System V segment and PostgreSQL file in /dev/shm."""
    rows = [line.split() for line in Path("/proc/sysvipc/shm").read_text().splitlines()[1:]]
    found = {(row[1], int(row[7])) for row in rows}
    for path in Path("/dev/shm").glob("PostgreSQL.*"):
        with suppress(FileNotFoundError):
            found.add((path.name, path.stat().st_uid))
    return found


@pytest.fixture
def database() -> Iterator[Path]:
    """An initialized PostgreSQL data folder. Hosts copy it, because `initdb` is slow."""
    require_root()
    if not Path(isolation.SOCKETS).is_dir():
        skip(f"needs PostgreSQL, with {isolation.SOCKETS}")
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    with TemporaryDirectory(dir="/var/tmp") as folder:
        shutil.chown(folder, "nobody")
        command = [initdb, "--no-sync", "--no-locale", "-U", "me", "-A", "trust", folder]
        subprocess.run(command, user="nobody", cwd="/", check=True)
        subprocess.run(["chmod", "-R", "a+rX", folder], check=True)
        yield Path(folder)


@pytest.mark.needs("postgresql")
def test_postgresql_leaks_no_shared_memory_when_it_is_killed(tmp_path: Path, database: Path):
    (tmp_path / "pg.sh").write_text(POSTGRES)
    command = f"sh pg.sh {{address}} {database}"
    earlier = shared_memory()
    with netns_cluster(tmp_path, 2) as cluster:
        run_only(cluster, {"name": "pg", "command": command, "ready": "run:pg_isready"})
        provision(cluster)
        uid = (cluster.folder("h1") / "programs/pg").stat().st_uid

        def leaked() -> list[str]:
            return [name for name, owner in shared_memory() - earlier if owner == uid]

        cluster.fab("kill", "--host", "h1")
        assert leaked() == []
        cluster.fab("restart", "--empty", "--host", "h1")
        assert leaked() == []
    assert leaked() == []


def run(before: list[str], settings: list[str], command: str) -> subprocess.CompletedProcess[str]:
    """Run a shell command through the `isolation` module.

    The module's source is piped in, because other users may be unable to read the checkout.
    """
    return subprocess.run(
        [*before, "/usr/bin/python3", "-IS", "-", *settings, "--", "sh", "-c", command],
        input=Path(isolation.__file__).read_text(),
        cwd="/",
        capture_output=True,
        text=True,
        check=True,
    )


def test_a_program_starts_with_a_warning_if_namespaces_are_forbidden() -> None:
    require_root()
    done = run(["setpriv", "--bounding-set=-sys_admin"], ["name=h1", "memory"], "hostname")
    assert done.stdout == f"{socket.gethostname()}\n"
    assert "machine's hostname and shared memory" in done.stderr


def test_a_passwd_entry_is_added_for_a_user_who_has_none(tmp_path: Path) -> None:
    require_root()
    user = ["setpriv", "--reuid=54321", "--regid=54322", "--clear-groups", "unshare", "-r"]
    if subprocess.run([*user, "true"], check=False).returncode:
        pytest.skip("this machine allows no user namespaces")
    # Use a private /etc. When another test adds a user, it replaces the machine's /etc/passwd, and
    # the kernel then detaches every mount over that file.
    tmp_path.chmod(0o755)
    (tmp_path / "passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    private = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc && exec "$@"']
    ask = "echo $(id -u; id -g; id -un) ~user54321"
    done = run([*private, str(tmp_path), *user], ["user=root", "home=/data"], ask)
    assert (done.stdout, done.stderr) == ("54321 54322 user54321 /data\n", "")


def test_the_passwd_entry_has_the_programs_home_directory(tmp_path: Path) -> None:
    require_root()
    (tmp_path / "passwd").write_text("root:x:0:0::/root:/bin/sh\nfl:x:7:8::/nonexistent:/bin/sh\n")
    private = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc && exec "$@"']
    done = run([*private, str(tmp_path)], ["user=fl", "home=/data"], "echo ~fl ~root")
    assert (done.stdout, done.stderr) == ("/data /root\n", "")


#: A shell script that runs a command with a private nsswitch.conf and a private nscd.
MACHINE = """
cd {folder} && mount -t tmpfs tmpfs /run && mount --bind nsswitch.conf /etc/nsswitch.conf || exit
mkfifo start started
(
    cat start; mkdir /run/nscd; /usr/sbin/nscd -F -f nscd.conf &
    until /usr/sbin/nscd -g; do sleep 0.1; done; : >started
) >/dev/null 2>&1 &
{first}
"$@"
"""
START_NSCD = ": >start; cat started;"


@pytest.mark.needs("nscd")
@pytest.mark.parametrize(
    ("config", "first", "prefix"),
    [
        pytest.param("hosts: files", START_NSCD, "env -i", id="nscd"),
        pytest.param("hosts: files", "", START_NSCD, id="nscd starts later"),
        pytest.param(
            "hosts: files\npasswd: files ldap",
            START_NSCD,
            "test -S /run/nscd/socket &&",
            id="user lookups need nscd",
        ),
        pytest.param("hosts: resolve [!SUCCESS=return] files", "", "", id="resolve"),
    ],
)
def test_host_names_resolve_despite_nscd_and_systemd_resolved(
    tmp_path: Path, config: str, first: str, prefix: str
) -> None:
    """nscd and systemd-resolved run outside the host, so they cannot see its /etc/hosts."""
    require_root()
    (tmp_path / "nsswitch.conf").write_text(f"{config}\n")
    (tmp_path / "nscd.conf").write_text("enable-cache hosts yes\nenable-cache passwd yes\n")
    private = ["timeout", "-sKILL", "120", "unshare", "--mount", "--net", "--pid", "--kill-child"]
    machine = [*private, "sh", "-c", MACHINE.format(folder=tmp_path, first=first), "sh"]
    ask = f"{prefix} /usr/bin/getent hosts h2; id -un 1"
    done = run(machine, ["name=h1", "host=h2:198.18.0.2"], ask)
    assert (done.stdout.split(), done.stderr) == (["198.18.0.2", "h2", "daemon"], "")
