"""`import faultline`: a cluster whose methods are the commands that people type."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property

from faultline import command_process, host_network
from faultline.tasks.command import Answer, Command, Error
from faultline.tasks.faults import FaultCommands
from faultline.tasks.hosts import HostCommands
from faultline.tasks.jobs import JobCommands
from faultline.tasks.results import ResultCommands
from faultline.tasks.studies import StudyCommands
from provision.build.cache import IN_CHECKOUT, PACKAGES
from provision.connect.factory import abilities
from provision.connect.netns import NAMESPACES
from provision.exit_codes import CommandError
from provision.inventory.model import Inventory
from provision.named_inventory import open_inventory
from wc.core.links import without_secret

_START = f"import sys; sys.path.insert(0, {str(PACKAGES)!r}); import faultline.__main__ as program"
#: Runs a command in a process of its own, without a shell's search for the program.
PROGRAM = (sys.executable, "-P", "-c", f"{_START}; program.main()")


class Cluster(HostCommands, JobCommands, ResultCommands, FaultCommands, StudyCommands):
    """The cluster of an inventory file, by default the one that `fab` takes.

    Each command is a method, and each option a parameter: `slow_worker(cpu=50, for_="2m")`. It
    returns the object that the command prints with `--json`, and raises Error if the exit code is
    not 0. `with` ends a fault with the block: `with cluster.partition(isolate="h3"): ...`.
    """

    def __init__(self, inventory: str | os.PathLike[str] | None = None) -> None:
        self._environment = {"FAULTLINE_INVENTORY": os.path.abspath(inventory)} if inventory else {}

    @cached_property
    def _inventory(self) -> Inventory:
        try:
            path = self._environment.get("FAULTLINE_INVENTORY")
            return open_inventory(path, reaches_hosts=False)
        except CommandError as error:
            raise Error(str(error)) from None

    @property
    def addresses(self) -> dict[str, str]:
        """The hosts' addresses by name: {"h1": "198.18.0.1", ...}."""
        return {host.name: host.address for host in self._inventory.hosts}

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Have the sockets that this thread makes in the block belong to a host's network.

        They go on working after the block, in any thread. Raises Error if the host is not in sight.
        """
        __tracebackhide__ = True  # pytest then shows the caller's line
        hosts, asyncio = self._inventory, sys.modules.get("asyncio")
        if asyncio and asyncio._get_running_loop():
            raise Error(
                "in a coroutine, others would come along: begin the loop in the block:"
                f" with cluster.inside({host!r}): asyncio.run(...)"
            )
        if not abilities(hosts).is_local:
            raise Error(f"{host} is another machine: run the program there, by ssh")
        if host not in self.addresses:
            raise Error(f"no host {host!r}: there are {', '.join(self.addresses)}")
        if not abilities(hosts).has_namespace:  # all hosts are in this program's network
            yield
            return
        namespace = NAMESPACES / hosts.namespace(hosts.host(host))
        command_process.start()  # not inside the host
        with ExitStack() as stack:
            try:
                stack.enter_context(host_network.inside(namespace))
            except OSError as error:
                program = "fab" if IN_CHECKOUT else "faultline"
                raise Error(
                    f"{host} is out of sight without root: {program} exec pytest"
                    if os.geteuid()
                    else f"{host}: {error.strerror}: {program} provision"
                ) from None
            yield

    def run(self, *words: str, codes: Sequence[int] = (0,), timeout: float | None = None) -> Answer:
        """Run a command as typed after `fab`, and return the object that it prints with `--json`.

        Raises Error unless it exits with one of ``codes`` within ``timeout`` seconds.
        """
        environment = os.environ | self._environment
        with command_process.begin(words, environment) or subprocess.Popen(
            [*PROGRAM, *words, "--json"],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                printed, messages = process.communicate(timeout=timeout)
            except BaseException as error:
                process.terminate()  # like Ctrl-C, which it may have had: it cleans up on hosts
                process.wait()
                if isinstance(error, subprocess.TimeoutExpired):
                    raise Error(f"{words[0]}: no end after {timeout:g} s") from None
                raise
        lines = printed.splitlines()
        answer: Answer = json.loads(lines[-1]) if lines else {}
        if process.returncode not in codes:
            steps = re.compile(r"^changed .*\n", re.MULTILINE)  # of provision and destroy
            reason = steps.sub("", messages).strip()[-2000:] or f"exit code {process.returncode}"
            line = re.sub(r"https?://\S+", lambda link: without_secret(link[0]), " ".join(words))
            typed = textwrap.shorten(line, 500)  # it may name thousands of files
            raise Error(f"{typed}: {reason}", process.returncode, answer)
        return answer


def commands_of(group: type) -> list[Command]:
    """Return the commands that a base class of `Cluster` declares, in their order."""
    return [method.command for method in vars(group).values() if hasattr(method, "command")]


#: All commands by name.
COMMANDS = {command.name: command for group in Cluster.__bases__ for command in commands_of(group)}
