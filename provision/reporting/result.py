"""The two ways in which an operation speaks: a listener hears its progress, and it returns a
result. It prints nothing itself; `provision/reporting/printer.py` does."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Generic, TextIO, TypeVar

from provision.reporting.exit_codes import UsageError

A_co = TypeVar("A_co", bound=Mapping[str, object], covariant=True)
T = TypeVar("T")


@dataclass(frozen=True)
class Result(Generic[A_co]):
    """The outcome of an operation.

    ``answer`` is for programs: `--json` prints it, and `faultline.Cluster` returns it. ``text`` is
    for people: lines, and tables of rich. As a generator it costs programs nothing. ``failed`` says
    which check failed or which part is missing, ``unknown`` why the operation cannot tell.
    ``passed_on`` is the exit code of a user's program.
    """

    answer: A_co
    text: Iterable[object] = ()
    failed: str = ""
    unknown: str = ""
    passed_on: int | None = None


class Verbatim(str):
    """A line of text that a terminal must not fold, such as one of a log."""


class Listener:
    """Hears what an operation does. This one shows nothing, and keeps the warnings."""

    #: The stream on which progress is drawn.
    out: TextIO | None = None
    #: True if a person reads along, for whom hints are worth their time.
    is_person = False
    #: An operation that ends well after Ctrl-C sets this, as its caller's program must still stop.
    was_interrupted = False

    def __init__(self) -> None:
        self.warnings: list[str] = []

    def say(self, text: str) -> None:
        """Hear of a step."""

    def warn(self, text: str) -> None:
        """Hear of something that went wrong."""
        self.warnings.append(text)

    def show(self, result: Result[Mapping[str, object]]) -> None:
        """Hear a result before the end, of an operation that has several or runs until Ctrl-C."""

    def confirm(self, command: str, question: str) -> None:  # noqa: ARG002
        """Ask before a step that cannot be undone. Raises Declined, or UsageError if nobody can
        answer."""
        raise UsageError(f"{command} asks first, and a program cannot answer: add yes=True")

    def activity(self, interval: float = 5.0) -> AbstractContextManager[Callable[[str], None]]:  # noqa: ARG002
        """Yield a function that hears what is going on; each text replaces the last one."""
        return nullcontext(lambda _: None)

    def live(
        self, display: Callable[[TextIO], AbstractContextManager[Callable[[T], None]]]
    ) -> AbstractContextManager[Callable[[T], None]]:
        """Yield a function that hears a changing state. ``display`` draws it, if anybody looks."""
        return display(self.out) if self.out else nullcontext(lambda _: None)


def reasons(by_name: Mapping[str, object]) -> str:
    """Return the reasons of several hosts as one text: "h1: ...; h2: ..."."""
    return "; ".join(f"{name}: {reason}" for name, reason in by_name.items())
