"""Entry point for `python -m wc`. Commands run in the host's fork server if it is available."""

from __future__ import annotations

import sys

from wc.cli import fork_client

RUN_AN_APP = ("check-app", "expect-output")


def main(arguments: list[str]) -> int:
    code = fork_client.run(arguments)
    if code is None:
        if arguments and arguments[0] in RUN_AN_APP:
            fork_client.restart_with_fixed_seed()
        # This import takes longer than most commands, so defer it until it is needed.
        from wc.cli.main import main as run_here  # noqa: PLC0415

        code = run_here(arguments)
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
