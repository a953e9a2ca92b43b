"""Talk to the drivers of a solution, through requests and through the files that they share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import TypeVar

from msgspec.structs import replace

from faultline.cluster.jobs.progress.job_queries import job_state, latest
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client import solution_driver
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline.cluster.wc_client.solution_driver import SolutionError
from faultline.course.lab_contract import PATIENCE_SECONDS, SETTLE_SECONDS
from faultline.course.solution.host.records import END, Plan, read_plan
from faultline.course.solution.host.requests import ReadVersion
from faultline_common.files import file_locks
from faultline_common.reporting.result import Listener
from faultline_common.waiting import wait_until
from provision.connect.hosts import results_or_raise
from provision.host.programs import solution_files
from provision.inventory.schema import Host, Inventory
from wc.protocol.solution_requests import DriverRequest, ReadReplica

R = TypeVar("R")

#: How long to wait for the solution's processes to release a lock.
LOCK_SECONDS = 2 * SETTLE_SECONDS


class Drivers(JobHosts):
    """Connections to a solution's hosts. ``folder`` has the files that describe the current job."""

    def __init__(self, inventory: Inventory, listener: Listener) -> None:
        super().__init__(inventory, may_only_run=True)
        self.listener = listener
        self.folder = solution_files.job_folder(inventory)
        #: The checksum of the solution that each driver runs, once it has been asked.
        self._versions: dict[str, str] = {}
        self._has_warned_of_other_code = False

    @cached_property
    def local_version(self) -> str:
        """The checksum of the solution's files in the inventory's directory."""
        return solution_files.version(self.inventory)

    def ask_all(self, request: DriverRequest[R]) -> dict[str, R]:
        """Send a request to every driver, and return the replies by host.

        Raises SolutionError if the request fails on any host, unless it has a reply for that.
        """
        return self._ask(self.inventory.solution_replicas, request)

    def ask(self, host: Host, request: DriverRequest[R]) -> R:
        """Like `ask_all`, but for the driver on one host."""
        return self._ask([host], request)[host.name]

    def read_job(self) -> JobState | None:
        """Return the state of the current job, or None if no driver can describe it."""
        answers = self.ask_all(ReadReplica())
        return job_state(latest(answers.values()), answers)

    def _ask(self, hosts: Iterable[Host], request: DriverRequest[R]) -> dict[str, R]:
        request = replace(request, patience=PATIENCE_SECONDS)
        replies = self.each(lambda host: self._ask_one(host, request), hosts)
        self._warn_of_other_code()

        for host_name, reply in replies.items():
            if isinstance(reply, SolutionError):
                raise SolutionError(f"{host_name}: {reply}")
        return results_or_raise(replies)

    def _ask_one(self, host: Host, request: DriverRequest[R]) -> R:
        try:
            if host.name not in self._versions:
                read_version = ReadVersion(patience=PATIENCE_SECONDS)
                self._versions[host.name] = solution_driver.call(self, host, read_version)
            return solution_driver.call(self, host, request)
        except SolutionError as error:
            return request.after_failure(error)

    def _warn_of_other_code(self) -> None:
        """Warn, once per command, if the solution has been edited since it was provisioned."""
        if self._has_warned_of_other_code:
            return

        if any(version != self.local_version for version in self._versions.values()):
            self._has_warned_of_other_code = True
            self.listener.warn(
                "warning: The hosts are not running the code that is in this directory. Run"
                " `fab provision` to update them."
            )

    def current_plan(self) -> Plan | None:
        """Return the current job, or None if there is none."""
        return read_plan(self.folder, (host.name for host in self.inventory.solution_replicas))

    def require_plan(self, name: str | None = None) -> Plan:
        """Return the current job. Raises SolutionError if there is none, or ``name`` differs."""
        plan = self.current_plan()
        if plan is None:
            raise SolutionError("There is no job yet. Start one with `fab start-job`.")
        if name and name != plan.name:
            raise SolutionError(f"A solution keeps only its latest job, which is {plan.name}.")
        return plan

    def stop_adding_files(self) -> None:
        """Tell the drivers not to add any more files to the current job."""
        (self.folder / END).touch()

    @contextmanager
    def locked(self, lock_name: str) -> Iterator[None]:
        """Wait for the solution's processes to release a lock, and keep them from taking it."""
        path = self.folder / lock_name
        with path.open("a") as file:
            path.chmod(0o644)
            if not wait_until(lambda: file_locks.try_lock(file.fileno()), LOCK_SECONDS, 0.01):
                raise SolutionError(
                    "One of the solution's processes is paused or stuck. Run `fab status` to see"
                    " which, and `fab resume` or `fab restart` to get it going."
                )
            yield
