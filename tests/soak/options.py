"""Options for scripts/soak. Uses only the standard library, so `--help` needs no setup."""

from __future__ import annotations

import argparse

EPILOG = """example:
  scripts/soak --seconds 3600 --seed 7

Each round generates a random scenario and runs it with `fab chaos`. One host
also gets a skewed clock, a damaged file and a stalled disk. Between rounds, a
job is updated, the durability may change and a host may be replaced. Finally,
the cluster is destroyed and the machine is checked for leftovers.

With --simulate, the workers, drivers and repair daemons run in one process on a
simulated clock instead. This needs no root access, and tries thousands of
schedules per hour. A failure is shrunk and printed as a test.

With --operate, there are no random faults. Instead, each sequence changes the
mode and durability, adds, replaces, removes and wipes hosts, and stops and
starts servers. Every verified job must be intact afterward.

With --drift, each round deletes, truncates or changes the owner or mode of a few
things that provisioning manages. `fab provision --check` must notice, one
`fab provision` must repair them, and the verified job must be intact.

exit codes:
  0  no problems found
  1  a wrong count, a job timeout, a failed command or a leftover resource
  2  usage error"""


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/soak",
        description="Run random jobs and faults on a temporary cluster, and verify every count.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--seconds", type=int, default=600, help="How long to run (default: 600).")
    parser.add_argument("--seed", type=int, help="Random seed, for reproducible runs.")
    parser.add_argument("--keep", action="store_true", help="Keep the cluster after a failure.")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--simulate", action="store_true", help="Run the seeded simulation.")
    kinds.add_argument("--operate", action="store_true", help="Perform random operator actions.")
    kinds.add_argument("--drift", action="store_true", help="Damage hosts and provision them.")
    given = parser.parse_args()
    if given.simulate and given.keep:
        parser.error("--keep cannot be used with --simulate. Rerun the printed test instead.")
    if (given.operate or given.drift) and given.keep:
        parser.error("--keep cannot be used with --operate or --drift. Rerun the printed seed.")
    return given


if __name__ == "__main__":
    options()
