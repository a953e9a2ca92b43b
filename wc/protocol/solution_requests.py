"""The base of the requests that a solution's driver answers, and the one that `fab status` sends.

The others are in faultline/course/solution/host/requests.py, which the cluster cannot import.
"""

from typing import Any, TypeVar

from faultline_common.protocol.messages import BaseRequest
from wc.protocol.host_state import HostState

R = TypeVar("R")

#: The name of the socket in the driver's working directory.
DRIVER_SOCKET = "driver.sock"
#: The extra time that a driver gets to start, and to report that the solution has hung.
GRACE_SECONDS = 10


class DriverRequest(BaseRequest[Any, R]):
    """A request whose context is a `Replica` (faultline/course/solution/host/replica.py)."""

    #: How many seconds the solution may take before it is reported as stuck.
    patience: float = 0.0

    def timeout(self) -> float:
        return self.patience + GRACE_SECONDS

    def after_failure(self, error: Exception) -> R:
        """Return the reply that stands for a failure. By default, the command fails instead."""
        raise error


class ReadReplica(DriverRequest[HostState]):
    """Describe the replica and the job, including which files the replica has counted.

    If a `word` is given, include its count.
    """

    word: str | None = None

    def run(self, replica: Any) -> HostState:
        state: HostState = replica.describe(word=self.word)
        return state

    def after_failure(self, error: Exception) -> HostState:
        return HostState(error=str(error))
