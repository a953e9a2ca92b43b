"""The directories in which a map-reduce app finds its modules, data files and packages."""

from __future__ import annotations

import msgspec


class Workspace(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where an app runs. All paths are absolute.

    - ``directory``: the app's working directory.
    - ``is_copy``: True if ``directory`` holds a copy of the files that the app declares. Otherwise
      it is the directory where the user ran the command, which other machines may not have.
    - ``undeclared``: files that the app mentions but does not declare. They are not copied, so
      every worker must be able to read them in place.
    - ``packages``: the site-packages directory with the app's pip packages, if we installed any.
    """

    directory: str = ""
    is_copy: bool = False
    undeclared: tuple[str, ...] = ()
    packages: str = ""
