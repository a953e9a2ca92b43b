"""Commands of operations, run on this machine."""

from __future__ import annotations

import grp
import os
import pwd
import secrets
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from provision.host import operations
from provision.host.actions import Command, WriteFile
from provision.host.gathering.facts import Facts
from tests.netns import poll

LOCKED = """#!/bin/sh
# Fails as the real one does while another holds the lists' lock, twice.
echo "$*" >>calls
[ $(wc -l <calls) -gt 2 ] && exit 0
echo 'E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)' >&2
exit 100
"""


@pytest.fixture
def group() -> Iterator[str]:
    """A group without a user, as an earlier cluster may have left it."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    name = f"fl-{secrets.token_hex(4)}"
    subprocess.run(["groupadd", "--system", name], check=True)
    yield name
    subprocess.run(["userdel", name], check=False, capture_output=True)
    subprocess.run(["groupdel", name], check=False, capture_output=True)


def create(name: str) -> subprocess.CompletedProcess[str]:
    (action,) = operations.cluster_user(Facts(), name, "faultline cluster test")
    assert isinstance(action, Command)
    return subprocess.run(["sh", "-c", action.command], capture_output=True, text=True, check=False)


def test_a_group_left_without_its_user_is_used(group: str) -> None:
    """Given a group of the name. Expect the user to be made with it."""
    assert create(group).returncode == 0
    assert pwd.getpwnam(group).pw_gid == grp.getgrnam(group).gr_gid


def test_a_group_with_members_is_not_given_away(group: str) -> None:
    """Given a group of the name that somebody is in. Expect a refusal that names both."""
    subprocess.run(["gpasswd", "-a", "nobody", group], check=True, capture_output=True)
    done = create(group)
    assert done.returncode != 0
    assert f"group {group} already exists and has members (nobody)" in done.stderr


def test_a_user_is_made_whole_though_the_command_is_killed(group: str, tmp_path: Path) -> None:
    """Given a useradd that has begun. If its command is killed, with all that it started, expect
    the user."""
    program = tmp_path / "useradd"
    program.write_text(
        "#!/bin/sh\ncd ${0%/*}; touch begun; until [ -e killed ]; do sleep 0.01; done\n"
        'exec /usr/sbin/useradd "$@"\n'
    )
    program.chmod(0o755)
    (action,) = operations.cluster_user(Facts(), group, "faultline cluster test")
    assert isinstance(action, Command)
    with subprocess.Popen(
        ["sh", "-c", action.command],
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        start_new_session=True,
    ) as process:
        poll((tmp_path / "begun").exists)
        os.killpg(process.pid, signal.SIGKILL)
    (tmp_path / "killed").touch()
    poll(lambda: group in {user.pw_name for user in pwd.getpwall()})
    assert pwd.getpwnam(group).pw_gid == grp.getgrnam(group).gr_gid


def test_an_environment_is_installed_though_another_version_ends_meanwhile(tmp_path: Path) -> None:
    """Given a bundle that a killed run has sent, and one of another version. If the first is still
    installed, which removes its bundle, expect the second to be installed as well."""
    install = b"import pathlib, sys; pathlib.Path(sys.argv[1]).mkdir()"
    commands = []
    for name in ("old", "new"):
        put, command = operations.environment(Facts(), name, install, str(tmp_path), str(tmp_path))
        assert isinstance(put, WriteFile)
        assert isinstance(command, Command)
        Path(put.path).write_bytes(put.content)
        commands.append(command.command)
    for command in commands:
        subprocess.run(["sh", "-c", command], check=True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new", "old"]


def test_apt_is_waited_for(tmp_path: Path) -> None:
    """Given lists that another apt has locked. Expect another try until it is done; any other error
    ends it at once."""
    program = tmp_path / "apt-get"
    program.write_text(LOCKED)
    program.chmod(0o755)

    def update() -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "-c", f"{operations.APT} apt update"],
            cwd=tmp_path,
            env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
            capture_output=True,
            text=True,
            check=False,
        )

    assert update().returncode == 0
    assert len((tmp_path / "calls").read_text().splitlines()) == 3
    program.write_text("#!/bin/sh\necho 'E: Unable to locate package' >&2\nexit 100\n")
    failed = update()
    assert failed.returncode != 0
    assert "Unable to locate" in failed.stderr
