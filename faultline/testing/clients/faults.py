"""The test's side of client faults. See provision/agent/faults/clients.py for the hosts' side."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Mapping
from typing import ClassVar

from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.targets import Target
from provision.inventory.model import Inventory
from provision.inventory.units import duration


class ClientFaults:
    """Gives each client in a block a process name that faults can target, such as "client-1".

    ``places`` maps clients to hosts. Call `close` to release the names.
    """

    #: The data directory and process name of every client, including those of other blocks.
    _in_use: ClassVar[set[tuple[str, str]]] = set()
    _naming: ClassVar[threading.Lock] = threading.Lock()

    def __init__(
        self, cluster: CoreCluster, inventory: Inventory, places: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
        self.targets = {name: self._reserve(inventory, host) for name, host in places.items()}
        #: The longest pause that a client has requested, in seconds.
        self.longest_pause = 0.0
        self._requested: set[str] = set()  # the fault IDs of the requested pauses
        self._pausing = threading.Lock()

    def _reserve(self, inventory: Inventory, host: str) -> Target:
        targets = (
            Target(inventory, inventory.host(host), f"client-{n}") for n in itertools.count(1)
        )
        with self._naming:
            free = next(
                t for t in targets if t.is_client and (t.folder, t.name) not in self._in_use
            )
            self._in_use.add((free.folder, free.name))
        return free

    def close(self) -> None:
        self._in_use.difference_update((one.folder, one.name) for one in self.targets.values())

    def pause(self, client: str, seconds: float) -> None:
        """Pause a client at its own request."""
        seconds = duration(0.1, 86_400).option("The argument of history.pause()", seconds)
        target = self.targets[client]
        with self._pausing:
            self.longest_pause = max(self.longest_pause, seconds)
            fault = self._cluster.pause(host=target.host.name, process=target.name, for_=seconds)
            self._requested.update(part["id"] for part in fault["faults"])

    def heal(self) -> None:
        """Heal the faults that the test left active, so that the clients can do their final reads.

        Pauses that the clients requested themselves are left to expire.
        """
        ours = {(target.host.name, target.name) for target in self.targets.values()}
        with self._pausing:
            recent = self._cluster.run("faults", "--last", "1", codes=(0, 1, 2)).get("faults", ())
            active = {
                f["id"] for f in recent if not f["ended"] and (f["host"], f["target"]) in ours
            }
            if left := active - self._requested:
                self._cluster.heal(only=left)
