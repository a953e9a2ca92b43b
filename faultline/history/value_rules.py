"""Rules about the values of a key. The checkers cannot compare every value."""

from __future__ import annotations

from collections.abc import Iterator

from faultline.history import messages
from faultline.history.findings import Finding
from faultline.history.key_history import Key
from faultline.history.operation import FAIL
from faultline.history.values import canonical, unrecordable_part


def value_cannot_be_compared(key: Key) -> Iterator[Finding]:
    """Report the first value that could not be recorded faithfully."""
    for operation in key.operations:
        is_number = type(operation.value) is int and not operation.arguments
        if is_number or operation.result == FAIL:
            continue
        if part := unrecordable_part([operation.value, *operation.arguments]):
            yield Finding.unknown(messages.value_cannot_be_compared(key.name, part))
            return


def number_was_read_as_text(key: Key) -> Iterator[Finding]:
    """Report a value that was written as a number but read back as a string.

    Systems such as Redis routinely convert numbers to strings, which is not a violation.
    """
    written = [update.value[1] if update.kind == "swap" else update.value for update in key.updates]
    if any(isinstance(value, str) for value in written):
        return  # the clients wrote strings too, so a string that was read may be one of those

    numbers = [value for value in written if isinstance(value, int | float)]
    numbers_as_text = {*map(canonical, numbers), *map(str, numbers)}
    for read in key.reads:
        values_read = read.value if isinstance(read.value, list) else [read.value]
        for value in values_read:
            if isinstance(value, str) and value in numbers_as_text:
                yield Finding.unknown(messages.number_was_read_as_text(key.name, value))
                return


VALUE_RULES = (value_cannot_be_compared, number_was_read_as_text)
