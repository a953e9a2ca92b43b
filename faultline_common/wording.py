"""Helpers for writing messages."""


def plural(count: int, singular: str, several: str = "") -> str:
    """Return a number with its noun: `1 split`, `2 splits`."""
    if count == 1:
        return f"{count:,} {singular}"
    noun = several or f"{singular}s"
    return f"{count:,} {noun}"


def sentence(message: object) -> str:
    """End a message with a period if it has none, so that another sentence can follow it."""
    text = str(message).rstrip()
    return text if not text or text.endswith((".", "?", "!")) else f"{text}."
