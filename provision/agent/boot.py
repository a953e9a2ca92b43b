"""The steps that a host's systemd unit runs before it starts or stops supervisord.

    python -m provision.agent.boot start|stop FOLDER

The unit also restarts during `fab provision`, so neither step heals a fault unless the machine has
rebooted or is shutting down.
"""

import subprocess
import sys

from provision.agent.dedicated_disk import locked_disk
from provision.agent.faults.engine import EndFaults, end_earlier_boots


def start(folder: str) -> None:
    """Mount the host's disk, and clear the faults that were active when the machine went down.

    With a mount unit instead, systemd would stop supervisord whenever `power-cut` swaps the image.
    """
    with locked_disk(folder) as disk:
        if disk.image.exists():
            disk.mount()

    try:
        end_earlier_boots(folder)
    except OSError as error:  # a damaged record must not keep the host down
        print(error, file=sys.stderr)


def stop(folder: str) -> None:
    """Heal all faults if the machine is shutting down.

    Redis cannot save its data while it is paused or its disk is full. A fault's timer would also
    delay the shutdown, because it ignores SIGTERM.
    """
    if subprocess.getoutput("systemctl is-system-running") == "stopping":  # noqa: S605
        EndFaults(wait=False).run(folder)


if __name__ == "__main__":
    steps = {"start": start, "stop": stop}
    step = steps[sys.argv[1]]
    try:
        step(sys.argv[2])
    except OSError as error:
        sys.exit(str(error))
