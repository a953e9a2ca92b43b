"""Send requests to the drivers of a solution (see host/requests.py)."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Any

from faultline.cluster.wc_client import old_hosts
from faultline.cluster.wc_client.job_hosts import Answer, JobHosts
from faultline.course.lab_contract import PATIENCE_SECONDS
from faultline.course.solution.host.records import Plan, read_plan
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from provision.agent.solution import AskDriver
from provision.connect.hosts import results_or_raise
from provision.host import solution_files
from provision.inventory.schema import Host, Inventory
from wc.protocol.replies import HostState


class SolutionError(CommandError):
    """The solution cannot do what a command asked for."""

    kind = "solution"


class Drivers(JobHosts):
    """Connections to a solution's hosts. ``folder`` has the files that describe the current job."""

    def __init__(self, inventory: Inventory, listener: Listener) -> None:
        super().__init__(inventory, may_only_run=True)
        self.listener, self.folder = listener, solution_files.job_folder(inventory)
        self._is_current = True

    @cached_property
    def code(self) -> str:
        """The checksum of the solution's files in the inventory's directory."""
        return solution_files.version(self.inventory)

    def ask(
        self, call: str, hosts: Iterable[Host] | None = None, /, **values: Any
    ) -> dict[str, Answer]:
        """Return the reply of each driver, which has an "error" if the request failed."""
        user = self.inventory.worker_user
        request = AskDriver(user=user, call=call, values=values, seconds=PATIENCE_SECONDS)
        hosts = self.inventory.solution_replicas if hosts is None else hosts
        replies = results_or_raise(self.each(lambda host: self.call(host, request), hosts))
        versions = (reply.get("code", self.code) for reply in replies.values())
        if self._is_current and any(version != self.code for version in versions):
            self._is_current = False
            self.listener.warn(
                "warning: The hosts are not running the code that is in this directory. Run"
                " `fab provision` to update them."
            )
        return replies

    def require(
        self, call: str, hosts: Iterable[Host] | None = None, /, **values: Any
    ) -> dict[str, Answer]:
        """Like `ask`, but raise SolutionError if the request fails on any host."""
        replies = self.ask(call, hosts, **values)
        for host, reply in replies.items():
            if "error" in reply:
                raise SolutionError(f"{host}: {reply['error']}")
        return replies

    def states(self, call: str = "state", /, **values: Any) -> dict[str, HostState]:
        blank = {"reachable": False, "job": None}
        replies = self.ask(call, **values).items()
        return {host: old_hosts.upgrade("state", blank | reply) for host, reply in replies}

    def current_plan(self) -> Plan | None:
        return read_plan(self.folder, (host.name for host in self.inventory.solution_replicas))

    def plan(self, name: str | None = None) -> Plan:
        """Return the current job. Raises SolutionError if there is none, or ``name`` differs."""
        if not (plan := self.current_plan()):
            raise SolutionError("There is no job yet. Start one with `fab start-job`.")
        if name and name != plan.name:
            raise SolutionError(f"A solution keeps only its latest job, which is {plan.name}.")
        return plan
