"""Watching a folder by inotify, and a check of the folder before a stream watches it.

The check runs as the workers' user, on the host that will watch the folder.
"""

from __future__ import annotations

import errno
import os
import pwd
import shlex
from pathlib import Path

from watchdog.events import (
    EventsLostEvent,
    FileAttribEvent,
    FileClosedEvent,
    FileCreatedEvent,
    FileModifiedEvent,
    FileMovedEvent,
    FileSystemEvent,
    FileSystemEventHandler,
)
from watchdog.observers.inotify import InotifyObserver

from wc.core.files.printable import printable
from wc.inputs.expand import InputError

#: Not the events of files that are only read: workers cause many. watchdog asks the kernel for
#: changed attributes if FileModifiedEvent is among these.
EVENTS: list[type[FileSystemEvent]] = [
    *(FileClosedEvent, FileCreatedEvent, FileMovedEvent),
    *(FileAttribEvent, FileModifiedEvent, EventsLostEvent),
]
#: Kernel settings that limit a user's watches, by the error that tells of it.
LIMITS = {
    errno.ENOSPC: "fs.inotify.max_user_watches",
    errno.EMFILE: "fs.inotify.max_user_instances",
}


def watch(folder: str, handler: FileSystemEventHandler) -> InotifyObserver:
    """Return an observer that tells ``handler`` of ``folder``. Raises InputError."""
    observer = InotifyObserver(generate_full_events=True)
    try:
        observer.schedule(handler, folder, event_filter=EVENTS)
        observer.start()
    except OSError as error:
        observer.stop()
        raise InputError(cannot_watch(folder, error)) from None
    return observer


def cannot_watch(folder: str, error: OSError) -> str:
    """Return why a folder cannot be watched, and what to do."""
    limit = LIMITS.get(error.errno or 0)
    remedy = f" Increase {limit} on this host with `sysctl -w`." if limit else ""
    return f"Cannot watch {printable(folder)}: {error.strerror}.{remedy}"


def require_watchable(folder: str) -> None:
    """Raise InputError unless this process may watch ``folder`` and open its files."""
    user = pwd.getpwuid(os.getuid()).pw_name
    for path in [*reversed(Path(folder).parents), Path(folder)]:  # a closed parent hides the rest
        name = printable(str(path))
        if not os.path.exists(path):
            raise InputError(
                f"{name} does not exist. Create it first, or watch a different directory."
            )
        if not os.path.isdir(path):
            raise InputError(f"{name} is not a directory. To stream a file, use --input instead.")
        if not os.access(path, os.X_OK | (os.R_OK if str(path) == folder else 0)):
            raise InputError(
                f"The worker user ({user}) cannot access {name}. Watch a different directory, or "
                f"grant access with `setfacl -m u:{user}:rx {shlex.quote(name)}`."
            )
    observer = watch(folder, FileSystemEventHandler())
    observer.stop()
    observer.join()
