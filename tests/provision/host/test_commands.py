"""The shell commands that provisioning generates, run on this machine."""

from __future__ import annotations

import grp
import os
import pwd
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from provision.host import operations
from provision.host.facts import Facts
from provision.host.operations import Command, WriteFile
from provision.software.wheels import Bundle
from tests.support.netns import poll, unique_name

LOCKED_APT_GET = """#!/bin/sh
# The first two calls fail as if another apt-get held the lock on the package lists.
echo "$*" >>calls
[ $(wc -l <calls) -gt 2 ] && exit 0
echo 'E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)' >&2
exit 100
"""


@pytest.fixture
def group() -> Iterator[str]:
    """A Unix group with no user of the same name, like one left behind by an earlier cluster."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    name = f"fl-{unique_name()}"
    subprocess.run(["groupadd", "--system", name], check=True)
    yield name
    subprocess.run(["userdel", name], check=False, capture_output=True)
    subprocess.run(["groupdel", name], check=False, capture_output=True)


def create(name: str) -> subprocess.CompletedProcess[str]:
    (action,) = operations.cluster_user(Facts(), name, "faultline cluster test")
    assert isinstance(action, Command)
    return subprocess.run(["sh", "-c", action.command], capture_output=True, text=True, check=False)


def test_a_new_user_joins_a_leftover_group_with_the_same_name(group: str) -> None:
    assert create(group).returncode == 0
    assert pwd.getpwnam(group).pw_gid == grp.getgrnam(group).gr_gid


def test_a_leftover_group_is_not_reused_if_it_has_members(group: str) -> None:
    subprocess.run(["gpasswd", "-a", "nobody", group], check=True, capture_output=True)
    done = create(group)
    assert done.returncode != 0
    assert f"group {group} already exists and has members (nobody)" in done.stderr


def test_useradd_finishes_even_if_the_calling_shell_is_killed(group: str, tmp_path: Path) -> None:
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


def test_bundles_of_different_versions_do_not_overwrite_each_other(tmp_path: Path) -> None:
    """An installer can outlive a killed `fab provision`, and deletes its own bundle on exit."""
    install = b"import pathlib, sys; pathlib.Path(sys.argv[1]).mkdir()"
    commands = []
    for name in ("old", "new"):
        bundle = Bundle(name, lambda: install)
        put, command = operations.environment(Facts(), bundle, str(tmp_path), str(tmp_path))
        assert isinstance(put, WriteFile)
        assert isinstance(command, Command)
        Path(put.path).write_bytes(put.content)
        commands.append(command)
    for command in commands:
        command.request.run(str(tmp_path))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new", "old"]


def test_apt_is_retried_only_while_it_is_locked(tmp_path: Path) -> None:
    program = tmp_path / "apt-get"
    program.write_text(LOCKED_APT_GET)
    (tmp_path / "sleep").symlink_to("/bin/true")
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
