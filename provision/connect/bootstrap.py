"""Run the controller's copy of the agent, on a host whose environment is missing or broken."""

import json
import shlex
import sys

from faultline_common.protocol.messages import encode
from provision.agent.protocol import Request


def agent_command(python: str, folder: str) -> str:  # noqa: ARG001
    """Return a shell command that starts the controller's copy of the agent."""
    return f"exec {shlex.quote(sys.executable)} -I -m provision.agent.server {folder}"


def with_own_copy[R](python: str, folder: str, request: Request[R]) -> tuple[str, str]:  # noqa: ARG001
    """Return the shell command and stdin for running a request without an installed agent."""
    command = f"{shlex.quote(sys.executable)} -I -m provision.agent {folder}"
    return command, json.dumps(encode(request))
