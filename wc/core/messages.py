"""Helpers for writing messages on hosts, where provision.reporting.formats is not installed."""


def plural(count: int, noun: str) -> str:
    """Return a number with its noun: `1 split`, `2 splits`."""
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def sentence(message: object) -> str:
    """End a message with a period if it has none, so that another sentence can follow it."""
    text = str(message).rstrip()
    return text if not text or text.endswith((".", "?", "!")) else f"{text}."
