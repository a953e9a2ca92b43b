"""Warn when an app gets a different module from the one that it brings.

A process can only have one module with a given name, and faultline may have imported it first.
"""

from __future__ import annotations

import ast
import os
import re
import sys
from collections.abc import Iterator

from wc.core.files.printable import printable
from wc.jobs.workspace import Workspace
from wc.mapreduce.app import Locations
from wc.mapreduce.loading import neighbours
from wc.mapreduce.loading.source import AppSource


def warnings(source: AppSource, workspace: Workspace, locations: Locations) -> Iterator[str]:
    """Describe the files and packages that a loaded app asks for, but does not get."""
    app = printable(source.path)
    directories = [os.path.dirname(locations.file), *filter(None, [workspace.directory])]
    for name in sorted(neighbours.imported_by(ast.parse(source.text), locations.modules)):
        if name not in sys.modules and name not in sys.stdlib_module_names:
            continue
        own = [path for folder in directories if (path := neighbours.module_in(folder, name))]
        own = [path for path in own if os.path.realpath(path) != os.path.realpath(locations.file)]
        if name in sys.modules:
            used = os.path.realpath(getattr(sys.modules[name], "__file__", None) or "/")
            is_used = any(used.startswith(os.path.realpath(path)) for path in own)
        else:  # A function will import it later.
            is_used = any(path in locations.modules for path in own)
        if own and not is_used:
            yield (
                f"{app} imports {name}, but gets the installed module of that name instead of "
                f"{locations.format(str(own[0]), None)}. If it needs your module, rename it."
            )
    for requirement in source.pip if os.path.isdir(workspace.packages) else ():
        if match := re.fullmatch(r"([\w.-]+)(\[.*\])? *[=!~<>].*", requirement):
            yield from _other_version(app, match[1], workspace.packages)


def _other_version(app: str, package: str, directory: str) -> Iterator[str]:
    from importlib import metadata  # noqa: PLC0415 - slow to import

    file = getattr(sys.modules.get(package.lower().replace("-", "_")), "__file__", None)
    if not file or file.startswith(directory):
        return
    elsewhere = [entry for entry in sys.path if entry != directory]
    wanted, used = (
        next((found.version for found in metadata.distributions(name=package, path=path)), None)
        for path in ([directory], elsewhere)
    )
    if wanted and used and wanted != used:
        yield (
            f"{app} runs with {package} {used} instead of {wanted}, because faultline had already "
            "imported it. Check that the app works with this version."
        )
