"""Provide an app's pip packages on this machine without changing the user's environment."""

from __future__ import annotations

import os

from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import format_list
from provision.reporting.result import Listener
from wc.mapreduce import errors
from wc.mapreduce.loading.packages import missing
from wc.mapreduce.loading.source import AppSource


def provide(app: str, listener: Listener) -> str | None:
    """Return a site-packages directory for an app, or None if this Python has all its packages.

    Raises UsageError if the packages cannot be installed.
    """
    try:
        pip = AppSource.read(app).pip if os.path.isfile(app) else ()  # do not consume a pipe
    except (errors.AppError, errors.UsageError):
        return None  # `python -m wc.mapreduce` reports the error
    if not pip or not (absent := missing(pip)):
        return None
    # These imports are slow, and few apps need them.
    from provision.build.packages import install_in_cache  # noqa: PLC0415
    from provision.build.wheels import WheelError  # noqa: PLC0415

    try:
        return str(install_in_cache(pip, listener.say))
    except (WheelError, OSError) as error:
        raise UsageError(
            f"{app} needs {format_list(absent)}, which could not be installed on this machine. "
            f"{error}"
        ) from None
