"""Moving a process out of its login session. CI has no logind, so /proc and busctl are faked."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cgroups import scopes

PID, UID = 42, 54321
SESSION = f"0::/user.slice/user-{UID}.slice/session-3.scope\n"
MANAGER = f"/user.slice/user-{UID}.slice/user@{UID}.service/app.slice"
#: logind's KillUserProcesses, KillOnlyUsers and KillExcludeUsers, as busctl prints them.
KILLS, SPARES = "b true\nas 0\nas 0", "b false\nas 0\nas 0"
BUSCTL = f"""#!/bin/sh
cd "$(dirname "$0")"
case $1 in
    get-property) cat logind ;;
    --system) echo "0::/system.slice/$8" >{PID}/cgroup ;;
    --user) echo "0::{MANAGER}/$8" >{PID}/cgroup ;;
esac
"""


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A fake machine on which logind kills the process `PID` when its user logs out."""
    files = {f"{PID}/cgroup": SESSION, "1/comm": "systemd\n", "logind": KILLS, "busctl": BUSCTL}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "busctl").chmod(0o755)
    (tmp_path / f"{os.getpid()}/ns").mkdir(parents=True)
    (tmp_path / "self").symlink_to(str(os.getpid()))
    (tmp_path / "self/ns/pid").symlink_to("pid:[1]")
    (tmp_path / "linger").mkdir()
    monkeypatch.setattr(scopes, "PROC", tmp_path)
    monkeypatch.setattr(scopes, "LINGERING", tmp_path / "linger")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return tmp_path


@pytest.mark.parametrize(
    ("uid", "files", "moved", "killed"),
    [
        pytest.param(0, {}, True, False, id="sudo"),
        pytest.param(UID, {f"linger/{UID}": ""}, True, False, id="lingering"),
        pytest.param(UID, {}, True, True, id="not lingering"),
        pytest.param(UID, {"logind": SPARES}, False, False, id="the session is safer"),
        pytest.param(UID, {"logind": f'b true\nas 0\nas 1 "{UID}"'}, False, False, id="excluded"),
        pytest.param(UID, {"logind": f'b false\nas 1 "{UID}"\nas 0'}, True, True, id="listed"),
        pytest.param(0, {f"{PID}/cgroup": "0::/system.slice/ci.service"}, False, False, id="CI"),
        pytest.param(0, {"1/comm": "bash\n"}, False, True, id="nested PID namespace"),
        pytest.param(0, {"busctl": BUSCTL.replace("echo", "exit 1;")}, False, True, id="refused"),
    ],
)
def test_a_process_moves_to_its_own_scope_to_survive_a_logout(
    machine: Path, uid: int, files: dict[str, str], moved: bool, killed: bool
) -> None:
    """`killed` says whether a logout would still kill the process afterwards."""
    for name, text in files.items():
        (machine / name).write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: uid)
        scopes.leave_login(PID, "lab")
    assert ("/faultline-lab-" in (machine / f"{PID}/cgroup").read_text()) == moved
    login = scopes.login_of(PID)
    assert bool(login and login.kills_at_logout()) == killed


@pytest.mark.usefixtures("machine")
def test_a_process_that_has_exited_has_no_login() -> None:
    assert scopes.login_of(0) is None


def test_the_initial_pid_namespace_is_recognized_even_if_process_1_is_hidden(machine: Path) -> None:
    (machine / "1/comm").unlink()
    (machine / "self/ns/pid").unlink()
    (machine / "self/ns/pid").symlink_to(scopes.INITIAL_PID_NAMESPACE)
    assert scopes.shares_pids_with_systemd()


def test_a_process_stays_in_its_session_if_systemd_hangs(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scopes, "ANSWER_SECONDS", 0.01)
    (machine / "busctl").write_text("#!/bin/sh\nexec sleep 60\n")
    scopes.leave_login(PID, "lab")
    assert (machine / f"{PID}/cgroup").read_text() == SESSION
    with pytest.raises(OSError, match="busctl timed out"):
        scopes.login_of(PID).kills_at_logout()
