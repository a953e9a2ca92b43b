"""Find the run that a command's option refers to, by name or by path."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from faultline.runs.folder import RunError, RunFolders
from faultline.runs.run import Run
from provision.inventory.model import Inventory


def find_run(name: str, open_inventory: Callable[[], Inventory]) -> Run:
    """Return the run with the given name or path. Raises RunError if there is none.

    A path does not need an inventory. A plain name is looked up in the inventory's runs first, and
    then in the current directory.
    """
    if "/" in name.rstrip("/") or name.rstrip("/") == ".":
        if run := _at(name):
            return run
        raise RunError(
            f"{name} is not a run directory. Specify a directory that contains a run.json file,"
            " or a name from `fab runs`."
        )
    try:
        return RunFolders(open_inventory().runs.folder).find(name)
    except RunError:
        if run := _at(name):
            return run
        raise


def _at(name: str) -> Run | None:
    path = Path(os.path.expanduser(name))
    with RunFolders(path).as_owner():
        return Run.load(Path(os.path.realpath(path)))
