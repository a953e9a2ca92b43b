"""A fault whose steps a test can make fail or hang, and an agent that knows this fault.

python -m tests.provision.agent.shell_fault FOLDER
"""

import os
import sys

from provision.agent import system_commands
from provision.agent.__main__ import main
from provision.agent.faults.fault import Fault

# The agent looks for a fault in the module that is named after it.
sys.modules["provision.agent.faults.shell_fault"] = sys.modules[__name__]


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


if __name__ == "__main__":
    main(sys.argv[1])
