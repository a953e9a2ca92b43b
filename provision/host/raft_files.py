"""Copy Redis and RedisRaft from the controller's cache to a host, unless the inventory has both."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from functools import partial

from provision.host import operations, server_commands, steps
from provision.host.facts import Facts
from provision.host.operations import Action, Command, WriteFile
from provision.host.plan import Stage
from provision.host.supervision import REDIS
from provision.inventory.schema import Host, Inventory
from provision.software import raft

REMEDY = (
    "Install files that run on this host with `fab install-raft`, or set [redis] raft_server and"
    " raft_module to files that are already there."
)


def stage(inventory: Inventory, host: Host) -> Stage:
    """Return the stage that installs the files. Later stages depend on the server's version."""
    return Stage(partial(_install, inventory, host), gather_again=True, step=steps.REDIS_RAFT)


def _install(inventory: Inventory, host: Host, facts: Facts) -> Iterator[Action]:
    """Upload the files that differ, and replace the old ones only if a node starts with them.

    The host may have a different CPU or older libraries than the controller.
    """
    paths, uploads = server_commands.raft_paths(inventory, host), {}
    for name in server_commands.copied_raft_files(inventory):
        for action in operations.file(facts, paths[name], raft.path(name).read_bytes(), mode=0o755):
            if isinstance(action, WriteFile):
                new = uploads[name] = f"{paths[name]}.new"
                yield WriteFile(f"upload {name}", new, action.content, mode=action.mode)
            else:
                yield action
    if not uploads:
        return
    tried = paths | uploads
    trial = raft.trial(tried[raft.SERVER], tried[raft.MODULE], server_commands.as_nobody(inventory))
    refuse = f"rm -f {' '.join(uploads.values())}; echo {shlex.quote(REMEDY)} >&2; exit 1"
    moves = " && ".join(f"mv -fT {new} {paths[name]}" for name, new in uploads.items())
    yield Command(
        "test and install Redis and RedisRaft",
        f"({trial}) || {{ {refuse}; }}; {moves}",
        notify=(REDIS,) if facts.config.replication == "raft" else (),
    )
