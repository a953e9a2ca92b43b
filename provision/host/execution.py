"""Perform provisioning actions on a host, in as few round trips as possible.

A round trip over SSH costs more than creating a directory or writing a small file. Consecutive
actions of that kind are therefore sent to the agent together, and it stops at the first failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from faultline_common.protocol.messages import encode
from faultline_common.reporting.formats import format_list
from provision.agent.operations import PutFile, RunScript, RunSeries
from provision.agent.protocol import Request
from provision.connect.agent import AgentError
from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    CommandFailed,
    CommandTimedOut,
    ConnectorError,
)
from provision.connect.hosts import Hosts
from provision.host.operations import Action, Change, Command, NoOp, Step, WriteFile
from provision.inventory.schema import Host

#: The most actions in one round trip.
BATCH_SIZE = 50
#: A larger file is uploaded separately.
SMALL_FILE_BYTES = 1 << 16
WRITE_SECONDS = 300


def batches(actions: Iterable[Action], size: int) -> Iterator[Step | list[Change]]:
    """Yield the steps, and the changes between them in batches of at most `size`."""
    batch: list[Change] = []
    for action in actions:
        if isinstance(action, NoOp):
            continue

        if batch and not _can_join(batch, action, size):
            yield batch
            batch = []

        if isinstance(action, Step):
            yield action
        else:
            batch.append(action)

    if batch:
        yield batch


def _can_join(batch: Sequence[Change], action: Action, size: int) -> bool:
    """Return True if `action` can share a round trip with the changes in `batch`."""
    if len(batch) >= size:
        return False
    return _is_quick(batch[0]) and _is_quick(action)


def _is_quick(action: Action) -> bool:
    if isinstance(action, WriteFile):
        return action.is_shipped or len(action.content) <= SMALL_FILE_BYTES
    return isinstance(action, Command) and action.is_quick


def execute(cluster: Hosts, host: Host, batch: Sequence[Change]) -> Iterator[Change]:
    """Perform a batch in one round trip, and yield the actions that succeeded.

    If an action fails, the rest of the batch is not run. The actions before the failure are
    yielded, and then ConnectorError is raised.
    """
    match batch:
        case [Command(outside=True) as command]:
            _run_without_agent(cluster, host, command)
            yield command
            return

    requests = []
    positions = []  # in the batch, of the action that each request belongs to
    for position, action in enumerate(batch):
        for request in _requests_for(action):
            requests.append(encode(request))
            positions.append(position)

    seconds = max(map(_seconds_for, batch))
    try:
        outcome = cluster.call(host, RunSeries(requests=requests, seconds=seconds))
    except (AgentError, CommandTimedOut) as error:
        # There is no reply, so it is not known which action was running.
        actions = format_list([action.reason for action in batch])
        reason = error.reason.replace(f"`{RunSeries.__name__}`", "A command")
        raise ConnectorError(f"Could not {actions}: {reason}") from None

    if outcome.error is None:
        yield from batch
        return

    failed_position = positions[outcome.succeeded]
    yield from batch[:failed_position]
    raise _failure(cluster, host, batch[failed_position], outcome.error)


def _requests_for(action: Change) -> Iterator[Request[Any]]:
    if isinstance(action, WriteFile):
        if not action.is_shipped:
            yield PutFile(
                path=action.path,
                content=action.content,
                owner=action.owner,
                group=action.group,
                mode=action.mode,
                user=action.user,
            )
        return

    if action.command:
        yield RunScript(script=action.command)
    if action.request:
        yield action.request
    if action.cleanup:
        yield RunScript(script=action.cleanup)


def _seconds_for(action: Change) -> float:
    return action.timeout if isinstance(action, Command) else WRITE_SECONDS


def _failure(cluster: Hosts, host: Host, action: Change, error: str) -> ConnectorError:
    if isinstance(action, Command) and action.diagnosis:
        with suppress(ConnectorError):  # the first error matters more
            error = f"{error}\n{cluster.call(host, action.diagnosis)}".strip()
    return ConnectorError(f"Could not {action.reason}: {error[-OUTPUT_CHARACTERS:]}")


def _run_without_agent(cluster: Hosts, host: Host, action: Command) -> None:
    try:
        cluster.connector(host).run(action.command, outside=True, timeout=action.timeout)
    except (CommandFailed, CommandTimedOut) as error:
        raise ConnectorError(f"Could not {action.reason}: {error.reason}") from None
