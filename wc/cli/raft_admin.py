"""Add this host's node to the Raft cluster and load the function library.

Run this as root, because only root can read the admin password. The result is printed as JSON.
"""

from __future__ import annotations

import sys
from functools import partial

from faultline_common.waiting import attempts
from wc.backends.raft.membership import Member
from wc.backends.redis import functions
from wc.cli.redis_admin import CheckReply, LoadReply, run_admin_action
from wc.crdt.library import loaded_version
from wc.errors import Unavailable
from wc.host import host_program
from wc.host.config import Config

POLL_SECONDS = 0.1


def check(config: Config) -> CheckReply:
    """Report whether this node is a voting member, and which library version is loaded."""
    member = Member(config)
    needed = functions.SORTED_SETS.version
    if reason := member.missing():
        return CheckReply(ping=False, library=None, needed=needed, error=reason)

    try:
        library = loaded_version(member.cluster.client)
    except Unavailable as error:
        return CheckReply(ping=False, library=None, needed=needed, error=str(error))
    return CheckReply(ping=True, library=library, needed=needed)


def load(config: Config, wait_seconds: float) -> LoadReply:
    """Make this node a voting member and load the function library if its version differs.

    The Raft log replicates the library to every node. Raises Unavailable if the node has not joined
    within ``wait_seconds``.
    """
    member = Member(config)
    for _ in attempts(wait_seconds, POLL_SECONDS):
        why_not_voting = member.next_step()
        if not why_not_voting:
            library = functions.SORTED_SETS
            return {"changed": library.load(member.cluster.client), "library": library.version}
    raise Unavailable(member.name, why_not_voting)


def main(argv: list[str] | None = None) -> int:
    parser = host_program.parser(
        "wc.cli.raft_admin",
        __doc__,
        "0 success; 1 a node is not responding",
        "load --config etc/wc.json --wait 60",
    )
    parser.add_argument("action", choices=("check", "load"))
    parser.add_argument("--wait", type=float, default=60.0, help="Seconds to wait for the cluster.")
    options = parser.parse_args(argv)

    action = check if options.action == "check" else partial(load, wait_seconds=options.wait)
    return run_admin_action(options.config, action)


if __name__ == "__main__":
    sys.exit(main())
