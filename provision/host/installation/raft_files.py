"""Copy Redis and RedisRaft from the controller's cache to a host, unless the inventory has both."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from functools import partial

from provision.host import operations, steps
from provision.host.facts import Facts
from provision.host.operations import Action, Command, WriteFile
from provision.host.plan import Stage
from provision.host.probes import server_commands
from provision.host.supervisord.supervision import REDIS
from provision.inventory.schema import Host, Inventory
from provision.software import raft

REMEDY = (
    "Install files that run on this host with `fab install-raft`, or set [redis] raft_server and"
    " raft_module to files that are already there."
)


def stage(inventory: Inventory, host: Host) -> Stage:
    """Return the stage that installs the files. Later stages depend on the server's version."""
    actions = partial(install, inventory=inventory, host=host)
    return Stage(actions, step=steps.REDIS_RAFT, gather_again=True)


def install(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Upload the Raft files that have changed, test them, and then replace the old files.

    The test is needed because the host may have another CPU or older libraries than the controller.
    """
    paths = server_commands.raft_paths(inventory, host)
    uploads = {}
    for name in server_commands.copied_raft_files(inventory):
        content = raft.path(name).read_bytes()
        for action in operations.file(facts, paths[name], content, mode=0o755):
            if isinstance(action, WriteFile):
                # Put the new file next to the old one, until it has been tested.
                uploads[name] = f"{paths[name]}.new"
                yield WriteFile(f"upload {name}", uploads[name], content, mode=action.mode)
            else:
                yield action

    if uploads:
        script = _test_and_install_script(inventory, paths, uploads)
        is_raft_in_use = facts.config.replication == "raft"
        notify = (REDIS,) if is_raft_in_use else ()
        yield Command("test and install Redis and RedisRaft", script, notify=notify)


def _test_and_install_script(
    inventory: Inventory, paths: dict[str, str], uploads: dict[str, str]
) -> str:
    """Return a script that tests the uploaded files, and installs them if the test passes.

    `paths` has the final path of each file, by name. `uploads` has the temporary path of each
    uploaded file, by name. The script deletes the uploads if the test fails.
    """
    # A file that has not changed has no upload, so it is tested where it is.
    server = uploads.get(raft.SERVER, paths[raft.SERVER])
    module = uploads.get(raft.MODULE, paths[raft.MODULE])
    trial = raft.trial(server, module, server_commands.as_nobody(inventory))

    refuse = f"rm -f {' '.join(uploads.values())}; echo {shlex.quote(REMEDY)} >&2; exit 1"
    moves = " && ".join(f"mv -fT {upload} {paths[name]}" for name, upload in uploads.items())
    return f"({trial}) || {{ {refuse}; }}; {moves}"
