"""Entry point for `python -m wc`. Commands run in the host's fork server if it is available."""

from __future__ import annotations

import os
import sys

from wc.cli import fork_client
from wc.core.versions import controller_mismatch


def main(arguments: list[str]) -> int:
    if mismatch := controller_mismatch():
        sys.stderr.write(f"{mismatch}\n")
        return 1
    code = fork_client.run(arguments)
    if code is None:
        # This import takes longer than most commands, so defer it until it is needed.
        from wc.cli.main import main as run_here  # noqa: PLC0415

        code = run_here(arguments)
    return code


if __name__ == "__main__":
    runs_app = len(sys.argv) > 1 and sys.argv[1] in fork_client.RUN_APPS
    if runs_app and sys.flags.hash_randomization:
        command = [sys.executable, "-P", "-m", "wc", *sys.argv[1:]]
        os.execve(sys.executable, command, {**os.environ, "PYTHONHASHSEED": "0"})  # noqa: S606
    sys.exit(main(sys.argv[1:]))
