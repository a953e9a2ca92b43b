"""Send a request to the driver of a student's solution, through its host's agent."""

from faultline_common.protocol.messages import Destination
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.agent import AgentError
from provision.connect.contract import CommandTimedOut
from provision.connect.hosts import Hosts
from provision.host.layout import ProgramPaths
from provision.inventory.schema import Host
from wc.protocol.solution_requests import DRIVER_SOCKET, DriverRequest

NOT_RUNNING = "The driver is not running. Run `fab provision`."
NO_ANSWER = "The driver did not answer. Run `fab logs --process driver`."


class SolutionError(CommandError):
    """The solution cannot do what a command asked for."""

    kind = "solution"


def ask[R](hosts: Hosts, host: Host, request: DriverRequest[R]) -> R:
    """Return a driver's reply, or else whatever the request makes of a SolutionError.

    Raises ConnectorError if the host is unreachable or not provisioned.
    """
    try:
        return call(hosts, host, request)
    except SolutionError as error:
        return request.after_failure(error)


def call[R](hosts: Hosts, host: Host, request: DriverRequest[R]) -> R:
    """Return a driver's reply. Raises SolutionError if the solution fails, or there is no reply."""
    folder = ProgramPaths(hosts.inventory.folder(host), "driver").work
    driver = Destination(
        user=hosts.inventory.worker_user, socket=f"{folder}/{DRIVER_SOCKET}", if_down=NOT_RUNNING
    )
    try:
        return hosts.call(host, request, destination=driver)
    except CommandTimedOut:
        raise SolutionError(NO_ANSWER) from None
    except AgentError as error:
        if error.cause == "not_provisioned":
            raise
        raise SolutionError(error.reason if error.cause == "failed" else NO_ANSWER) from None
