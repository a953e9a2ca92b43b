"""A fault whose steps a test can make fail or hang."""

import os

from provision.agent import system_commands
from provision.agent.faults.fault import Fault


class ShellFault(Fault):
    """A fault that consists of three shell commands.

    The `look` command runs first, `do` injects the fault, and `undo` heals it. The output of `look`
    is passed to the other two commands in $FAULT_BEFORE.
    """

    look: str
    do: str
    undo: str

    def prepare(self, folder):
        return shell(self.look, "").strip()

    def inject(self, folder, record):
        shell(self.do, record.before)

    def heal(self, folder, record):
        shell(self.undo, record.before)

    def clean_up_after_reboot(self, folder, record):
        shell(self.undo, "")


def shell(command, before):
    environment = os.environ | {"FAULT_BEFORE": before}
    return system_commands.run("sh", "-c", command, cwd="/", env=environment)
