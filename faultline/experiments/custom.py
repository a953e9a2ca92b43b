"""Load a custom experiment from a Python file."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from faultline.experiments.model import Experiment, declared
from faultline.imports import installed_first
from provision.reporting.exit_codes import CommandError, UsageError
from provision.user_files.text_file import read_text


def load(path: str) -> Experiment:
    """Run a Python file and return the experiment it defines.

    Raises CommandError if the file is missing, fails to run, or does not define exactly one
    experiment.
    """
    if not Path(path).is_file():
        raise UsageError(f"The file {path} does not exist.")
    names: dict[str, object] = {"__name__": Path(path).stem, "__file__": path}
    sys.path.insert(0, str(Path(path).absolute().parent))
    with errors_of(path):
        exec(compile(read_text(path), path, "exec"), names)  # noqa: S102 - the user's own program
    sys.path[:] = installed_first()  # the libraries that draw the charts are not imported yet
    found = declared(names)
    if len(found) != 1:
        raise UsageError(
            f"{path} must define exactly one experiment, but it defines {len(found)}. "
            "Decorate a single function with @experiment(...)."
        )
    return replace(found[0], file=path)


@contextmanager
def errors_of(path: str) -> Iterator[None]:
    """Convert exceptions from the user's file into a CommandError with the line number."""
    try:
        yield
    except CommandError:
        raise
    except (Exception, SystemExit) as error:
        frames = traceback.extract_tb(error.__traceback__)
        lines = [frame.lineno for frame in frames if frame.filename == path]
        line = error.lineno if isinstance(error, SyntaxError) else lines[-1] if lines else None
        if not path:
            raise
        text = error.msg if isinstance(error, SyntaxError) else str(error)
        where = f"{path}, line {line}" if line else path
        raise UsageError(f"{where}: {type(error).__name__}: {text}") from error
