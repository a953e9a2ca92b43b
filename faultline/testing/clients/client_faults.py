"""Let faults target clients. See provision/agent/faults/program_faults.py for the hosts' side."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Mapping
from typing import ClassVar

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import DONE, FAILED, UNKNOWN
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The range of the argument of `history.pause()`.
MIN_PAUSE_SECONDS = 0.1
MAX_PAUSE_SECONDS = 24 * 60 * 60


class ClientFaults:
    """Gives each client in a block a process name that faults can target, such as "client-1".

    Call `close` to release the names.
    """

    #: The data directory and process name of every client, including those of other blocks.
    _names_in_use: ClassVar[set[tuple[str, str]]] = set()
    _names_lock: ClassVar[threading.Lock] = threading.Lock()

    def __init__(
        self, cluster: CoreCluster, inventory: Inventory, hosts_by_client: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
        self.targets = {
            name: self._reserve(inventory, host) for name, host in hosts_by_client.items()
        }
        #: The longest pause that a client has requested, in seconds.
        self.longest_pause = 0.0
        self._requested_pause_ids: set[str] = set()
        self._pause_lock = threading.Lock()

    def _reserve(self, inventory: Inventory, host: str) -> Target:
        """Take the first client name on a host that no other client or program has."""
        numbers = itertools.count(1)
        with self._names_lock:
            while True:
                target = Target(inventory, inventory.host(host), f"client-{next(numbers)}")
                key = (target.folder, target.name)
                if target.is_client and key not in self._names_in_use:
                    self._names_in_use.add(key)
                    return target

    def close(self) -> None:
        for target in self.targets.values():
            self._names_in_use.discard((target.folder, target.name))

    def pause(self, client: str, seconds: float) -> None:
        """Pause a client at its own request."""
        allowed_pause = duration(MIN_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        seconds = allowed_pause.option("The argument of history.pause()", seconds)
        target = self.targets[client]

        with self._pause_lock:
            self.longest_pause = max(self.longest_pause, seconds)
            result = self._cluster.pause(host=target.host.name, process=target.name, for_=seconds)
            self._requested_pause_ids.update(fault["id"] for fault in result["faults"])

    def heal(self) -> None:
        """Heal the faults that the test left active, so that the clients can do their final reads.

        Pauses that the clients requested themselves are left to expire.
        """
        if not self.targets:
            return
        with self._pause_lock:
            if fault_ids := self._active_fault_ids() - self._requested_pause_ids:
                self._cluster.heal(only=fault_ids)

    def _active_fault_ids(self) -> set[str]:
        """Return the IDs of the active faults on these clients, skipping unreachable hosts."""
        processes = {(target.host.name, target.name) for target in self.targets.values()}
        # Any period includes the faults that are still active, so one second is enough.
        answer = self._cluster.run("faults", "--last", "1", codes=(DONE, FAILED, UNKNOWN))

        active_faults = [fault for fault in answer.get("faults", ()) if not fault["ended"]]
        return {
            fault["id"] for fault in active_faults if (fault["host"], fault["target"]) in processes
        }
