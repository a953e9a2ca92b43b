"""Manage cgroups and their CPU limits from the command line. Run this as root.

    python -m cgroups exec --group lab/h1/worker-0 --user fl-lab -- COMMAND...
    python -m cgroups set lab/h1/worker-0 50      # percent of one core, or max
    python -m cgroups get lab/h1/worker-0
    python -m cgroups probe lab/h1/worker-0       # measure its CPU share and print JSON
    python -m cgroups remove lab/h1               # also removes nested groups
    python -m cgroups rehearse trial              # test a limit in a temporary group named "trial"

The exit code is 0 on success, 1 if the kernel rejects the operation, and 2 for
a usage error. `exec` returns the exit code of COMMAND.

`exec` runs every time a worker starts, so this module keeps its imports to a minimum.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import NoReturn

from cgroups import dispositions
from cgroups.detect import enter, hierarchy
from cgroups.hierarchy import GroupError, Hierarchy
from cgroups.privileges import drop_root

NO_LIMIT = "max"
#: A worker's CPU weight, as a percentage of the weight of Redis and the driver. With equal weights,
#: workers would produce deltas faster than the driver can fold them, and memory would fill up.
WORKER_WEIGHT = 20


def main(arguments: list[str]) -> int:
    """Run a subcommand, or print the usage, and return the exit code. `exec` never returns."""
    match arguments:
        case ["exec", "--group", group, "--user", user, "--", *command] if command:
            execute(group, user, command)
        case ["exec", "--group", group, "--", *command] if command:
            execute(group, None, command)
        case ["set" | "get" | "probe" | "remove" | "rehearse" as verb, group, *rest]:
            return manage(verb, group, rest)
    sys.stderr.write(__doc__ or "")
    return 2


def execute(group: str, user: str | None, command: list[str]) -> NoReturn:
    """Join the cgroup, switch to the user, and exec the command.

    The command runs even if it cannot join the cgroup, because jobs must not depend on cgroups.
    """
    has_joined = enter(group)
    if has_joined and "wc.worker" in command:
        with suppress(OSError):  # give Redis and the driver priority, if we can
            hierarchy().set_weight(group, WORKER_WEIGHT)

    if user is not None:
        drop_root(user)
    dispositions.reset()
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def manage(verb: str, group: str, arguments: list[str]) -> int:
    """Run any subcommand other than `exec`, print any error, and return the exit code."""
    try:
        run_subcommand(hierarchy(), verb, group, arguments)
    except ValueError as error:
        sys.stderr.write(f"{error}\n")
        return 2
    except GroupError as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


def run_subcommand(tree: Hierarchy, verb: str, group: str, arguments: list[str]) -> None:
    """Apply `verb` to a group, and print the result. Raises ValueError for a usage error."""
    match verb, arguments:
        case "set", [limit_text]:
            tree.set_limit(group, percent(limit_text))
        case "get", []:
            limit = tree.limit(group)
            print(NO_LIMIT if limit is None else f"{limit:g}")
        case "probe", []:
            print_measurement(tree, group)
        case "remove", []:
            for path in tree.remove(group):
                print(path)
        case "rehearse", []:
            tree.self_test(group)
        case _:
            raise ValueError(
                f"Wrong number of arguments for {verb}. Run `python -m cgroups` for usage."
            )


def print_measurement(tree: Hierarchy, group: str) -> None:
    import json  # noqa: PLC0415 - keeps worker startup fast

    from cgroups.cpu_share import probe  # noqa: PLC0415

    print(json.dumps(probe(tree, group)._asdict()))


def percent(text: str) -> float | None:
    """Parse a limit as a percentage of one core, returning None for `max`.

    Raises ValueError if the limit is out of range.
    """
    if text == NO_LIMIT:
        return None

    maximum = 100 * (os.cpu_count() or 1)
    with suppress(ValueError):  # it is not a number
        limit = float(text)
        if 1 <= limit <= maximum:
            return limit
    raise ValueError(
        f"The limit must be {NO_LIMIT!r} or between 1 and {maximum} (percent of one core), got"
        f" {text!r}."
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
