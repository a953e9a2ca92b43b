"""Install missing programs from conda-forge, using the same script as scripts/quickstart."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from provision import system_programs

SCRIPT = Path(__file__).with_name("conda_forge.sh")


def install(programs: Iterable[str], report: Callable[[str], None]) -> None:
    """Install programs such as "bwrap" where `system_programs.find` looks for them.

    ``report`` receives each line of progress. A failure is only reported, because the caller knows
    whether it can continue without the program.
    """
    packages = system_programs.conda_packages(programs)
    if not packages:
        return

    command = ["bash", str(SCRIPT), system_programs.conda_folder(), *packages]
    # If there is no conda, the script needs a Python with pip.
    path = os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()])
    with subprocess.Popen(
        command,
        env=os.environ | {"PATH": path},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as script:
        assert script.stdout  # noqa: S101 - narrows the type
        for line in script.stdout:
            report(line.rstrip("\n"))
