"""The guard stops code outside the cluster from sending packets to a host's address."""

from __future__ import annotations

import subprocess
import sys

from tests.runner.machine import needs_namespaces
from tests.support.netns import CHECKOUT

PROGRAM = """
import _socket, asyncio, ssl, sys
from contextlib import suppress
from socket import *
from faultline.testing.address_guard import guarded

async def datagram():
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, family=AF_INET)
    transport.sendto(b"x", to)

to, udp, reasons = ("127.0.0.1", 7000), socket(type=SOCK_DGRAM), []
for call in sys.argv[1:]:
    with guarded({to[0]: "blocked"}, reasons.append), suppress(OSError):
        eval(call)
    socket().connect_ex(to)  # outside the block, this must not be reported
    if reasons == ["blocked"]:
        print(call)
    reasons.clear()

with guarded({to[0]: "blocked"}):
    one, other = socketpair()
    one.sendmsg([b"x"])
    try:
        udp.sendto(b"x", to)
    except OSError as error:
        print(error.strerror)
"""
BLOCKED = [
    "socket().connect(to)",
    "socket().connect_ex(to)",
    "_socket.socket().connect(to)",
    "udp.sendto(b'x', to)",
    "udp.sendmsg([b'x'], [], 0, to)",
    "socket().sendto(b'x', MSG_FASTOPEN, to)",
    "socket().connect((b'127.0.0.1', 7000))",
    "socket().connect((bytearray(b'127.0.0.1'), 7000))",
    "socket().connect(('127.1', 7000))",
    "socket().connect(('localhost', 7000))",
    "socket(AF_INET6).connect(('::ffff:7f00:1', 7000))",
    "ssl.create_default_context().wrap_socket(socket(), server_hostname='h1').connect_ex(to)",
    "asyncio.run(asyncio.open_connection(*to))",
    "asyncio.run(datagram())",
]
ALLOWED = ["socket().connect(('127.0.0.2', 7000))", "socket(AF_UNIX).connect('/nonexistent')"]


@needs_namespaces
def test_the_guard_blocks_every_way_of_sending_to_a_guarded_address() -> None:
    # The network namespace is empty, so no packet can leave even if the guard is broken.
    command = ["unshare", "--net", sys.executable, "-c", PROGRAM, *BLOCKED, *ALLOWED]
    # The program prints each blocked call. Its last line is the error message of a blocked send.
    printed = subprocess.check_output(command, cwd=CHECKOUT, text=True)
    assert printed.splitlines() == [*BLOCKED, "blocked"]


@needs_namespaces
def test_the_guard_works_while_another_cluster_is_being_destroyed() -> None:
    # Like a namespace that is being deleted, a dangling link is listed but cannot be examined.
    script = 'mount -t tmpfs tmpfs /run; mkdir /run/netns; ln -s gone /run/netns/fl-old-h1; "$@"'
    command = ["unshare", "--net", "--mount", "sh", "-ec", script, "sh"]
    command += [sys.executable, "-c", PROGRAM]
    assert subprocess.check_output(command, cwd=CHECKOUT, text=True) == "blocked\n"
