"""The process that clients are forked from, so that Python and its libraries are loaded only once.

The server starts from scratch, and never runs the user's code. For each request, it forks a keeper,
which forks the client's process and reports its exit code. That process enters the client's host
before it imports the user's modules. `ForkServer` in client_handle.py is the test's side.
"""

from __future__ import annotations

import ctypes
import gc
import os
import pickle
import platform
import signal
import socket
import sys
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

from faultline.testing.clients import client_process
from faultline_common import monotonic_waits
from provision import own_namespaces
from provision.agent.programs import isolation
from provision.agent.programs.process_tree import KILL_PROGRAM
from provision.connect import local_connectors

#: The server imports these modules if the test has. Importing them starts no thread, opens no
#: connection and creates nothing that must differ between clients, such as a random seed. Other
#: libraries might, so each client imports those itself.
SAFE_TO_FORK = (
    "asyncio",
    "unittest.mock",
    "urllib.request",
    "psycopg",
    "pymysql",
    "pytest",
    "redis",
    "requests",
    "faultline.testing.chaos.search.client_runs",
)
#: Reserves room in the server's command line for the label of a client.
BLANK_LABEL = " " * 1024
MAX_DESCRIPTORS = 16


@dataclass(frozen=True)
class Request:
    """A client to start.

    - ``network``: the host's network namespace, or None for a loopback host.
    - ``isolation``: the arguments of isolation.py.
    - ``label``: the words in the command line by which faults find the client.
    """

    settings: client_process.ClientSettings
    environment: dict[str, str]
    network: Path | None
    isolation: list[str]
    label: list[str]


def main() -> NoReturn:
    """Serve the requests that arrive on stdin, until the test is gone.

    The arguments are BLANK_LABEL, and NAME=FILE for each module to import in advance.
    """
    monotonic_waits.install()
    import_module("http.client")  # every operation needs it
    for argument in sys.argv[2:]:
        name, _, file = argument.partition("=")
        with suppress(Exception):  # a client that needs the module will report the error
            if (spec := find_spec(name)) and spec.origin == file:
                import_module(name)
    del sys.argv[1:]
    platform.invalidate_caches()  # they include the hostname
    gc.freeze()  # or each client's garbage collector would copy all of the server's memory

    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # let the kernel reap the keepers
    requests = socket.socket(fileno=os.dup(0))
    requests.setblocking(True)  # the test may have a default socket timeout
    while descriptors := socket.recv_fds(requests, 1, MAX_DESCRIPTORS)[1]:
        if os.fork() == 0:
            requests.close()
            _keep(*descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
    os._exit(0)


def _keep(status: int, request_file: int, output: int, *inherited: int) -> NoReturn:
    """Fork a client's process. The socket ``status`` receives its PID, and later its exit code."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.set_blocking(status, True)
    for source, standard_stream in ((request_file, 0), (output, 1), (output, 2)):
        os.dup2(source, standard_stream)
    os.close(request_file)
    os.close(output)

    # Block it before the fork, so that the threads that a debugger starts there block it too.
    signal.pthread_sigmask(signal.SIG_BLOCK, {KILL_PROGRAM})
    pid = os.fork()
    if pid == 0:
        os.setsid()
        os.write(status, b"%d" % os.getpid())
        os.close(status)
        request: Request = pickle.load(sys.stdin.buffer)  # noqa: S301 - trusted input
        _enter_host(request)
        _set_label(request.label)
        client_process.main(request.settings.with_descriptors(inherited))

    # Leave the process unreaped while the test may signal its group, so that the ID is not reused.
    result = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    assert result  # noqa: S101 - narrows the type
    exit_code = result.si_status if result.si_code == os.CLD_EXITED else -result.si_status
    with suppress(OSError):  # the test may be gone
        os.write(status, b"%d" % exit_code)
        os.read(status, 1)
    os.waitpid(pid, 0)
    os._exit(0)


def _enter_host(request: Request) -> None:
    """Give this process the test's environment and the host's namespaces."""
    os.environ.clear()
    os.environ.update(request.environment)
    os.chdir(request.settings.shared.working_directory)
    if request.network is None:
        return

    if os.geteuid() != 0:
        own_namespaces.enter()
    local_connectors.enter(request.network)
    settings, _ = isolation.parse([*request.isolation, "--"])
    isolation.isolate(settings)


def _set_label(words: list[str]) -> None:
    """Overwrite BLANK_LABEL in the command line that other processes see."""
    label = b"".join(os.fsencode(word) + b"\0" for word in words)[: len(BLANK_LABEL)]
    offset = Path("/proc/self/cmdline").read_bytes().index(BLANK_LABEL.encode())
    command_line = ctypes.c_size_t.in_dll(isolation.LIBC, "program_invocation_name").value
    ctypes.memmove(command_line + offset, label, len(label))
