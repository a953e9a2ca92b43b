"""Run a command that is one of our own modules in this process.

A shell and another Python take 50 ms. Texts of commands stay those for the shell: other versions
can run them, and it does what fails here, as the modules' files may have gone.
"""

from __future__ import annotations

import io
import re
import sys
from contextlib import redirect_stderr, redirect_stdout
from runpy import run_module

#: A module's words on a command line, and words that a shell does not change.
OURS = re.compile(r"\S+/python -I -m (faults\.host|cgroups)[. ]")
PLAIN = re.compile(r"[\w./:,+-]+")


def run(command: str, before: str) -> str | None:
    """Return the output of a command; None if a shell has to run it.

    Raises OSError if the module ends by `sys.exit(MESSAGE)`: that failure is final.
    """
    if command == ":":
        return ""
    if not (arguments := words(command, before)):
        return None
    output, typed = io.StringIO(), sys.argv
    try:
        with redirect_stdout(output), redirect_stderr(io.StringIO()):
            main(arguments)
    except SystemExit as end:
        if isinstance(end.code, str):
            raise OSError(end.code) from None
        return None if end.code else output.getvalue()
    except Exception:
        return None
    finally:
        sys.argv = typed
    return output.getvalue()


def words(command: str, before: str = "") -> list[str]:
    """Return the module and its arguments; [] for a command that is more, or another."""
    found: list[str] = []
    for word in command.split() if OURS.match(command) else ():
        if word == "$FAULT_BEFORE":
            found += before.split()
        elif word == '"$FAULT_BEFORE"':
            found.append(before)
        elif PLAIN.fullmatch(word):
            found.append(word)
        else:
            return []
    return found[3:]


def main(arguments: list[str]) -> None:
    """Run a module as `python -m` does, which may raise SystemExit."""
    sys.argv = arguments
    name = arguments[0]
    if name.startswith("faults.host"):
        name = name.replace("faults.host", __package__ or "", 1)
    if not hasattr(sys.modules.get(name), "__path__"):
        sys.modules.pop(name, None)  # runpy warns of a module that is imported already
    run_module(name, run_name="__main__", alter_sys=True)
