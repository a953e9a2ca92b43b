"""Keep a caller's ignored and blocked signals from reaching the programs that we start.

Both survive exec, and a shell cannot trap a signal that was ignored when it started. `nohup`
ignores SIGHUP, `&` in a script ignores SIGINT and SIGQUIT, and Python ignores SIGPIPE and SIGXFSZ.

Only reset a child that has its own process group. Any other child receives the terminal's signals
together with its parent, so it needs the same protection from them.

As a script, this file resets the signals and then runs the command in its arguments.
"""

import os
import signal
import sys
from collections.abc import Callable

IGNORED_BY_PYTHON = {signal.SIGPIPE, signal.SIGXFSZ}


def reset() -> None:
    """Stop ignoring and blocking signals. Call this just before exec."""
    for number in _ignored():
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def reset_in_child() -> Callable[[], None] | None:
    """Return a `preexec_fn` that starts a subprocess with no ignored or blocked signals.

    This is usually None, which lets `subprocess` use the faster vfork. `reset` takes no locks, so
    it is safe in a program with threads.
    """
    ignored = _ignored() - IGNORED_BY_PYTHON  # `subprocess` restores Python's own
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())  # adds nothing, and returns the mask
    return reset if ignored or blocked else None


def _ignored() -> set[int]:
    numbers = signal.valid_signals()
    return {number for number in numbers if signal.getsignal(number) == signal.SIG_IGN}


if __name__ == "__main__":
    reset()
    os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 - the command is the caller's
