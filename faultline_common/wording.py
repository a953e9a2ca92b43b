"""Helpers for writing messages."""


def plural(count: int, singular: str, several: str = "") -> str:
    """Return a number with its noun: `1 split`, `2 splits`."""
    return f"{count:,} {singular if count == 1 else several or singular + 's'}"


def sentence(message: object) -> str:
    """End a message with a period if it has none, so that another sentence can follow it."""
    text = str(message).rstrip()
    return text if not text or text.endswith((".", "?", "!")) else f"{text}."
