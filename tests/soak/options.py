"""The options of scripts/soak. With the standard library alone: `--help` installs nothing."""

from __future__ import annotations

import argparse

EPILOG = """example:
  scripts/soak --seconds 3600 --seed 7

Each round draws a scenario, which `fab chaos` plays and judges. Between rounds a job is updated,
and a host may be replaced. At the end the cluster is destroyed, and nothing of it may be left.

exit codes: 0 no finding; 1 a finding: a wrong count, a job that was not done in time, a command
that failed, or something left behind; 2 wrong usage."""


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/soak",
        description="Jobs and faults by chance on a cluster of its own; every count is verified.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--seconds", type=int, default=600, help="how long (default: 600)")
    parser.add_argument("--seed", type=int, help="makes the same choices again (default: any)")
    parser.add_argument(
        "--keep", action="store_true", help="after a finding, leave the cluster as it is"
    )
    return parser.parse_args()


if __name__ == "__main__":
    options()
