"""Perform provisioning actions on a host, in as few round trips as possible.

A round trip over SSH costs more than creating a directory or writing a small file. Consecutive
actions of that kind are therefore joined into one script, which stops at the first failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from faultline_common.reporting.formats import format_list
from provision.connect.contract import (
    CommandFailed,
    CommandTimedOut,
    Connector,
    ConnectorError,
    put_command,
)
from provision.host.operations import Action, Change, Command, NoOp, Step, WriteFile

#: The most actions in one script, which has to fit in a single command-line argument.
BATCH_SIZE = 20
#: A larger file is uploaded separately.
SMALL_FILE_BYTES = 1 << 16
BATCH_SECONDS = 300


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
        return len(action.content) <= SMALL_FILE_BYTES
    return isinstance(action, Command) and action.is_quick


def execute(connector: Connector, batch: Sequence[Change]) -> Iterator[Change]:
    """Perform a batch in one round trip, and yield the actions that succeeded.

    If an action fails, the rest of the batch is not run. The actions before the failure are
    yielded, and then ConnectorError is raised.
    """
    if len(batch) == 1:
        _execute_alone(connector, batch[0])
        yield batch[0]
        return

    # The script reads the contents of all the files from its input, one after another.
    script = "\n".join(map(_script_line, batch))
    contents = b"".join(action.content for action in batch if isinstance(action, WriteFile))
    try:
        connector.run(script, stdin=contents, timeout=BATCH_SECONDS)
    except CommandTimedOut as error:
        # The output is lost, so it is not known which action was running.
        actions = format_list([action.reason for action in batch])
        raise ConnectorError(f"Could not {actions}: {error.reason}") from None
    except CommandFailed as error:
        # The script prints an empty line for each action that succeeds.
        success_count = error.result.stdout.count("\n")
        failed_index = min(success_count, len(batch) - 1)
        yield from batch[:failed_index]
        raise _failure(batch[failed_index], error) from None

    yield from batch


def _script_line(action: Change) -> str:
    """Return a command that performs an action, and prints only an empty line if it succeeds."""
    if isinstance(action, Command):
        return f"( {action.command}\n) </dev/null >&2 && echo || exit"

    put = put_command(
        action.content, action.path, owner=action.owner, group=action.group, mode=action.mode
    )
    return f"head -c {len(action.content)} | ( {put}\n) >&2 && echo || exit"


def _execute_alone(connector: Connector, action: Change) -> None:
    if isinstance(action, WriteFile):
        connector.put(
            action.content, action.path, owner=action.owner, group=action.group, mode=action.mode
        )
        return

    try:
        connector.run(
            action.command, stdin=action.stdin, outside=action.outside, timeout=action.timeout
        )
    except (CommandFailed, CommandTimedOut) as error:
        raise _failure(action, error) from None


def _failure(action: Change, error: CommandFailed | CommandTimedOut) -> ConnectorError:
    return ConnectorError(f"Could not {action.reason}: {error.reason}")
