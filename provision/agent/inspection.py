"""Report what is running on this host, for use during provisioning."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

from provision.agent.faults.engine import ActiveFault, ListFaults, ended_by_reboot
from provision.agent.listeners import listeners
from provision.agent.programs import supervisord
from provision.agent.programs.ready import AwaitReady
from provision.agent.protocol import Request


class Inspection(TypedDict):
    """The host's runtime state. The fields are documented in provision/host/gathering/facts.py."""

    programs: dict[str, str] | None
    faults: list[ActiveFault]
    not_ready: list[str]
    listeners: list[tuple[int, str, str, str]]


class Inspect(Request[Inspection]):
    """Report the host's programs and faults, and any processes listening on the given ports.

    See `AwaitReady` for the format of `checks`.
    """

    checks: Mapping[str, str]
    address: str
    ports: Sequence[int]

    def run(self, folder: str) -> Inspection:
        states = None
        with suppress(OSError, ValueError):
            pid = int(Path(folder, "run/supervisord.pid").read_text())
            # If the host's namespace was recreated, its programs are still in the old one.
            if os.readlink(f"/proc/{pid}/ns/net") == os.readlink("/proc/self/ns/net"):
                programs = supervisord.programs(folder)
                states = {supervisord.full_name(one): one["statename"] for one in programs}
        not_ready = list(AwaitReady(checks=self.checks).run(folder))
        found = [(port, *one) for port in self.ports for one in listeners(self.address, port)]
        faults = ListFaults().run(folder) + ended_by_reboot(folder)
        return Inspection(programs=states, faults=faults, not_ready=not_ready, listeners=found)
