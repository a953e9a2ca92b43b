"""Pass a request to the driver of a solution (see faultline/course/solution/host/requests.py)."""

import json
import socket
from contextlib import chdir
from typing import Any

from provision.agent import accounts
from provision.agent.protocol import Request

#: The extra time that a driver gets to start, and to report that the solution has hung.
GRACE_SECONDS = 10
#: A driver's reply, on its way to the request that decodes it (see
#: faultline/course/solution/driver_requests.py).
DriverReply = dict[str, Any]


class AskDriver(Request[DriverReply]):
    """Return the driver's reply to `call`, or {"error": message} if there is none.

    The solution may take `seconds` to answer. `user` is the user that it runs as.
    """

    user: str
    call: str
    values: dict[str, object]
    seconds: float

    def run(self, folder: str) -> DriverReply:
        try:
            reply: DriverReply = json.loads(self._ask(folder))
        except (FileNotFoundError, ConnectionRefusedError):
            return {"error": "The driver is not running. Run `fab provision`."}
        except (OSError, ValueError):
            return {"error": "The driver did not answer. Run `fab logs --process driver`."}
        return reply

    def _ask(self, folder: str) -> bytes:
        """Send the call to the driver as a line of JSON, and return the line that it sends back."""
        message = json.dumps([self.call, self.values, self.seconds]) + "\n"
        uid, gid = accounts.ids(self.user)
        with accounts.acting_as(uid, gid), socket.socket(socket.AF_UNIX) as driver:
            driver.settimeout(self.seconds + GRACE_SECONDS)
            with chdir(f"{folder}/programs/driver"):  # the full path may be too long for a socket
                driver.connect("driver.sock")

            driver.sendall(message.encode())
            return driver.makefile("rb").readline()
