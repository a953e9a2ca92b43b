"""Watch a directory with inotify, and check in advance that it can be watched.

The check runs as the worker user on the host that will watch the directory.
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
    FileDeletedEvent,
    FileModifiedEvent,
    FileMovedEvent,
    FileOpenedEvent,
    FileSystemEvent,
    FileSystemEventHandler,
)
from watchdog.observers.inotify import InotifyObserver

from wc.core.files.printable import printable
from wc.inputs.expand import InputError

#: watchdog subscribes to attribute changes when FileModifiedEvent is in the list.
EVENTS: list[type[FileSystemEvent]] = [
    *(FileClosedEvent, FileCreatedEvent, FileDeletedEvent, FileMovedEvent, FileOpenedEvent),
    *(FileAttribEvent, FileModifiedEvent, EventsLostEvent),
]
#: The kernel limit behind each inotify error.
LIMITS = {
    errno.ENOSPC: "fs.inotify.max_user_watches",
    errno.EMFILE: "fs.inotify.max_user_instances",
}


def watch(folder: str, handler: FileSystemEventHandler) -> InotifyObserver:
    """Start an observer that sends events from ``folder`` to ``handler``.

    Raises InputError if the directory cannot be watched.
    """
    observer = InotifyObserver(generate_full_events=True)
    try:
        observer.schedule(handler, folder, event_filter=EVENTS)
        observer.start()
    except OSError as error:
        observer.stop()
        raise InputError(cannot_watch(folder, error)) from None
    return observer


def cannot_watch(folder: str, error: OSError) -> str:
    """Explain why a directory cannot be watched and how to fix it."""
    limit = LIMITS.get(error.errno or 0)
    remedy = f" Increase {limit} on this host with `sysctl -w`." if limit else ""
    return f"Cannot watch {printable(folder)}: {error.strerror}.{remedy}"


def require_watchable(folder: str) -> None:
    """Raise InputError unless this process can access and watch ``folder``."""
    user = pwd.getpwuid(os.getuid()).pw_name
    # Check from the top down, because an inaccessible parent hides everything below it.
    for path in [*reversed(Path(folder).parents), Path(folder)]:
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
