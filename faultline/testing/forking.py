"""Make the commands that run before and after every test cheaper."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from faultline.dispatch.core_cluster import CoreCluster
from faultline.tasks.command import Command, Options


class ForkingCluster(CoreCluster):
    """A cluster that runs every command in the fork server.

    The server forks the agents of local hosts, which is several times faster than starting Python
    for each request (see provision/connect/agent_fork.py).
    """

    def _call(
        self,
        command: Command,
        options: Options,
        codes: Sequence[int] = (0,),
        timeout: float | None = None,
    ) -> dict[str, Any]:
        __tracebackhide__ = True
        return super()._call(replace(command, own_process=True), options, codes, timeout)
