"""The base class of the requests that the agent itself answers, as root."""

import subprocess
from typing import Generic, TypeVar

from faultline_common import host_speed
from faultline_common.protocol.messages import BaseRequest

#: The supervisord group for workers that only run while a stream needs them.
EXTRA_WORKERS = "extra-workers"
#: The directories that are stored on a host's dedicated disk.
ON_DISK = ("redis", "sentinel", "jobs", "programs")

R = TypeVar("R")


class Request(BaseRequest[str, R], Generic[R]):
    def run(self, folder: str) -> R:
        """Execute the request on the host whose data directory is `folder`."""
        raise NotImplementedError

    def timeout(self) -> float:
        return 90


class Greet(Request[str]):
    """Show that the agent is still there, and return the output of `command`, if there is one."""

    command: str = ""

    def run(self, folder: str) -> str:
        if not self.command:
            return ""
        shell = ["sh", "-c", self.command]
        return subprocess.run(shell, capture_output=True, errors="replace", check=False).stdout

    def timeout(self) -> float:
        return host_speed.timeout(10)
