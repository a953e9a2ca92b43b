"""Wait for this host's supervisord to start, and have it apply its programs.conf."""

from collections.abc import Sequence

from faultline_common.waiting import attempts
from provision.agent.operations import run_command
from provision.agent.programs import supervisord
from provision.agent.programs.lifecycle import LONGEST_STOP_SECONDS
from provision.agent.protocol import Request

START_SECONDS = 60  # Python takes seconds to start on an emulated machine
POLL_SECONDS = 0.02


class AwaitSupervisord(Request[None]):
    """Wait until supervisord responds. If there is a shell command `start`, run that first.

    The command may fail if an interrupted run is starting another instance at the same time.
    Connecting also wakes supervisord, which would wait for a second before starting programs.
    """

    start: str = ""

    def run(self, folder: str) -> None:
        start_error = None
        try:
            if self.start:
                run_command("sh", "-c", self.start)
        except OSError as error:
            start_error = error

        for _ in attempts(START_SECONDS, POLL_SECONDS):
            if _responds(folder):
                return
        raise start_error or OSError(f"supervisord did not respond within {START_SECONDS} s.")


def _responds(folder: str) -> bool:
    try:
        supervisord.programs(folder)
    except OSError:
        return False
    return True


class UpdatePrograms(Request[None]):
    """Add, remove and restart groups to match programs.conf, like `supervisorctl update`.

    If `only` names any groups, all others are left alone. The groups in `must_restart` restart even
    if supervisord already has their settings, as it does after a damaged file is restored.
    """

    only: Sequence[str] = ()
    must_restart: Sequence[str] = ()

    def run(self, folder: str) -> None:
        [(added, changed, removed)] = supervisord.call(folder, "reloadConfig")
        unchanged = [group for group in self.must_restart if group not in (*added, *changed)]

        for group in self._selected(removed):
            _remove_group(folder, group)
        for group in self._selected([*changed, *unchanged]):
            _remove_group(folder, group)
            supervisord.call(folder, "addProcessGroup", group)
        for group in self._selected(added):
            supervisord.call(folder, "addProcessGroup", group)

    def _selected(self, groups: list[str]) -> list[str]:
        return [group for group in groups if not self.only or group in self.only]


def _remove_group(folder: str, group: str) -> None:
    """Stop a group's programs, and remove the group once they have exited."""
    for _ in attempts(LONGEST_STOP_SECONDS, POLL_SECONDS):
        # Ask each time, because the scaler may start a worker again.
        supervisord.call(folder, "stopProcessGroup", group, supervisord.WITHOUT_WAITING)
        try:
            supervisord.call(folder, "removeProcessGroup", group)
        except OSError:
            if not any(program["group"] == group for program in supervisord.programs(folder)):
                raise
        else:
            return
    raise TimeoutError(f"The programs of {group} did not stop. Run `fab logs` to see why.")
