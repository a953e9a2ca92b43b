"""What a checker needs to know about a run besides its operations."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from faultline.history.operation import Operation
from faultline_common.reporting.formats import format_list
from provision.agent.traits import Trait
from provision.inventory.units import ListOption, listed

#: A fault on one host, as reported by `fab faults`. See provision/agent/history.py for its keys.
Fault = Mapping[str, Any]

#: The values of `allow`. Each one waives some of the evidence that a valid verdict needs.
IDLE_FAULTS = "idle-faults"
STOPPED_CLIENTS = "stopped-clients"
NO_RECOVERY = "no-recovery"
PROGRAM_EXITS = "exits"
ALLOWANCES = (IDLE_FAULTS, STOPPED_CLIENTS, NO_RECOVERY, PROGRAM_EXITS)
#: The process that records the operations of `chaos(setup=...)`.
SETUP = "setup"


@dataclass(frozen=True)
class Circumstances:
    """Everything that the checker needs besides the operations themselves.

    This is saved so that a run can be checked again later.

    - ``faults``: the faults from `fab faults`, converted to the history's clock.
    - ``clients``: the clients that faultline ran, which must keep working to the end of the
      history. It is empty if the user recorded the history, which may then end at any moment.
    - ``gaps``: descriptions of anything that could not be recorded.
    - ``allow``: the requirements that the test has waived.
    - ``patience``: if set, it is a violation to keep failing for this long after the faults.
    - ``failures``: the violations that were found on the hosts, as (anomaly, reason) pairs.
    - ``hosts``: the hosts that run the user's programs, if they are known.
    - ``stopped``: when the clients were told to stop, if that is known.
    - ``tests_restarts``: True if restarts must be tested like any other fault, as in a chaos run.
    - ``needs_model``: False if the calls were left to the function of `chaos(check=...)`.
    - ``processes``: the name by which faults target each client on its host, such as "client-1".
    - ``refusing_hosts``: the hosts on which a program refuses to start with a damaged file.
    """

    faults: Sequence[Fault] = ()
    clients: Sequence[str] = ()
    gaps: Sequence[str] = ()
    allow: Sequence[str] = ()
    patience: float = 0
    failures: Sequence[tuple[str, str]] = ()
    hosts: Sequence[str] = ()
    stopped: float | None = None
    tests_restarts: bool = False
    needs_model: bool = True
    processes: Mapping[str, str] = field(default_factory=dict, hash=False)
    refusing_hosts: Sequence[str] = ()

    def with_required_faults(self) -> Circumstances:
        """Return the circumstances with only the faults that a valid verdict must have tested.

        A test may restart its programs just to set them up or to read their data back, so the
        clients need not run after a restart. The result is this object if it has no such faults.
        """
        required = [fault for fault in self.faults if Trait.ROUTINE not in fault["traits"]]
        if self.tests_restarts or len(required) == len(self.faults):
            return self
        return replace(self, faults=required)

    def client_of(self, operation: Operation) -> str:
        """Return an operation's client. A client's threads have names like h1/Thread-1."""
        parent = operation.process.partition("/")[0]
        return parent if parent in self.clients else operation.process

    def is_setup(self, operation: Operation) -> bool:
        """Return True if an operation prepared a run for the clients that faultline ran."""
        if not self.clients or SETUP in self.clients:
            return False
        return operation.process.partition("/")[0] == SETUP

    @property
    def damaged_since(self) -> float:
        """When the damage was done that a program refuses to start with, or else infinity."""
        times = [
            fault["began"]
            for fault in self.faults
            if fault["host"] in self.refusing_hosts and Trait.DAMAGES_DATA in fault["traits"]
        ]
        return float(min(times, default=math.inf))

    @property
    def all_servers_refuse(self) -> bool:
        return bool(self.hosts) and set(self.hosts) <= set(self.refusing_hosts)

    def is_stranded(self, client: str) -> bool:
        """Return True if a client's server refuses to start, so that the client cannot recover."""
        host = host_of(client.partition("/")[0])
        return host in self.refusing_hosts or self.all_servers_refuse

    def kills_of(self, client: str) -> list[Fault]:
        """Return the faults that killed a client, in order of time."""
        host, _, number = client.partition(".")  # h1.2 is usually the second client on h1
        process = self.processes.get(client, f"client-{number or 1}")
        kills = [
            fault
            for fault in self.faults
            if (fault["host"], fault["target"]) == (host, process)
            and Trait.KILLS in fault["traits"]
        ]
        return sorted(kills, key=lambda fault: fault["began"])


def allowances(allow: ListOption) -> list[str]:
    """Convert the `allow` argument to a list. Raises ValueError if it has an unknown value."""
    names = listed(allow)
    for name in names:
        if name not in ALLOWANCES:
            raise ValueError(f"`allow` must be {format_list(ALLOWANCES, 'or')}, got {name!r}.")
    return names


def host_of(client: str) -> str:
    """Return h1 for the clients h1 and h1.2. A client that is named by an address is its host."""
    if client[:1].isdigit():
        return client
    return client.partition(".")[0]


def is_on_client(fault: Fault) -> bool:
    """Return True if a fault targets a client process, rather than the system under test."""
    return str(fault["target"]).startswith("client-")


def kill_time(kill: Fault) -> float:
    """Return the earliest time at which a kill may have ended its process."""
    return float(kill.get("requested", kill["began"]))
