"""Save the hosts' logs when a test's setup fails, before a reset or teardown deletes them."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from faultline.dispatch.core_cluster import CoreCluster
from faultline.runs.folder import RunError, RunFolders, folder_name
from faultline.tasks.command import Error
from provision.host.layout import program_names
from provision.inventory.model import Inventory

SAVED_LINES = 999_999  # the most that `fab logs` returns


@contextmanager
def keeping_logs(cluster: CoreCluster, inventory: Inventory, shown: int = 0) -> Iterator[None]:
    """If the block raises Error, save the logs and add their location to the message.

    The message also gets the last `shown` lines of each program's log.
    """
    try:
        yield
    except Error as error:
        if not (logs := _read(cluster, inventory)):
            raise
        parts = [str(error)]
        for (host, program), lines in logs.items():
            if shown and lines and program != "supervisord":
                parts.append("\n    ".join([f"The log of {program} on {host}:", *lines[-shown:]]))
        raise Error("\n\n".join([*parts, _save(inventory, logs)])) from None


def _read(cluster: CoreCluster, inventory: Inventory) -> dict[tuple[str, str], list[str]]:
    logs = {}
    for host in inventory.hosts:
        for name in ("supervisord", *program_names(inventory, host)):
            program = name.rpartition(":")[2]
            with suppress(Error):
                log = cluster.logs(host=host.name, process=program, lines=SAVED_LINES)
                logs[host.name, program] = log["lines"]
            if (host.name, "supervisord") not in logs:  # the host is unreachable or never started
                break
    return logs


def _save(inventory: Inventory, logs: dict[tuple[str, str], list[str]]) -> str:
    """Write the logs to the runs directory, and return a sentence that says where they are."""
    path = inventory.runs.folder / folder_name(f"setup-{inventory.cluster.name}", time.time())
    try:
        with RunFolders(path).as_owner():
            path.mkdir(parents=True, exist_ok=True)
            for (host, program), lines in logs.items():
                text = "".join(f"{line}\n" for line in lines)
                (path / f"{host}-{program}.log").write_text(text, "utf-8", "replace")
    except RunError as error:
        return f"Could not save the logs. {error}"
    return f"The logs are saved in {path.absolute()}"
