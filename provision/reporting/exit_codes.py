"""Exit codes, and the one place that turns a command's errors into them.

0 done; 1 a check failed, or something is incomplete; 2 wrong usage, or the answer is unknown; 130
interrupted; 141 the reader closed standard output early, as a shell reports SIGPIPE.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from provision.reporting.output import print_json, print_text, with_program_name

DONE, FAILED, UNKNOWN, INTERRUPTED = 0, 1, 2, 130
#: Two interruptions within this many seconds count as one.
SAME_SECONDS = 1.0
#: Seconds until an ignored interruption is repeated.
AGAIN_SECONDS = 0.05


class CommandError(Exception):
    """An expected error: its message is all that a person needs. `kind` is for programs."""

    kind = "error"
    code = UNKNOWN

    def answer_of_json(self) -> dict[str, dict[str, str]]:
        return {"error": {"kind": self.kind, "message": with_program_name(str(self))}}


class UsageError(CommandError):
    """Wrong usage: an option, or the inventory."""

    kind = "usage"


class Declined(CommandError):
    """The person answered no."""

    kind = "declined"
    code = FAILED


class Interrupted(CommandError):
    """Ctrl-C, perhaps with a message of the command's own."""

    kind = "interrupted"
    code = INTERRUPTED

    def __init__(self, message: str = "interrupted: run it again to finish") -> None:
        super().__init__(message)


class Detached(Interrupted):
    """Ctrl-C has ended the watching, not the work. For people the message is ordinary output."""


class Unexpected(CommandError):
    kind = "unexpected"


class _Interrupt:
    """A signal handler that raises KeyboardInterrupt, once for signals that come together.

    Ctrl-C reaches a command and also the process that waits for it, which passes the signal on.
    """

    def __init__(self) -> None:
        self._last = -SAME_SECONDS

    def __call__(self, *_: object) -> None:
        now = time.monotonic()
        if now - self._last >= SAME_SECONDS:
            self._last = now
            raise KeyboardInterrupt

    def raise_again(self, ignored: sys.UnraisableHookArgs) -> None:
        """Raise a KeyboardInterrupt again that Python ignored, as it came within a destructor or a
        callback."""
        if issubclass(ignored.exc_type, KeyboardInterrupt):
            self._last = -SAME_SECONDS
            # Later, as Python ignores exceptions of this method, too.
            threading.Timer(AGAIN_SECONDS, os.kill, (os.getpid(), signal.SIGINT)).start()
        else:
            sys.__unraisablehook__(ignored)


_interrupt = _Interrupt()


def handle_interruptions() -> None:
    """Handle SIGTERM as Ctrl-C: its default action would leave running what has begun on hosts."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, _interrupt)
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, _interrupt)
        sys.unraisablehook = _interrupt.raise_again


@contextmanager
def expected() -> Iterator[None]:
    """Turn every error into a CommandError, unless FAULTLINE_DEBUG=1 asks for its traceback."""
    try:
        yield
    except Exception as error:
        if isinstance(error, CommandError) or os.environ.get("FAULTLINE_DEBUG") == "1":
            raise
        message = f"{type(error).__name__}: {error} (FAULTLINE_DEBUG=1 shows where)"
        raise Unexpected(message) from error


def exit_code(command: Callable[[], int], *, as_json: bool = False) -> int:
    """Run a command and return its exit code, or that of its error.

    The error's message goes to standard error. With `as_json` standard output is one JSON object on
    errors too: {"error": {"kind", "message"}}.
    """
    handle_interruptions()
    try:
        with expected():
            code = command()
            sys.stdout.flush()
        return code
    except (CommandError, KeyboardInterrupt) as raised:
        error = raised if isinstance(raised, CommandError) else Interrupted()
    if isinstance(error, Detached) and not as_json:
        print_text(f"\n{error}")
    else:
        print_text(str(error), sys.stderr)
    if as_json:
        print_json(error.answer_of_json())
    return error.code
