"""Prepare a process for running commands, whatever state it inherited from its caller."""

import atexit
import gc
import os
import signal

from faultline_common.reporting.output import handle_output_errors

#: The number of new objects that triggers a garbage collection. Python's default is far lower, but
#: imports create many objects and hardly any garbage.
GC_THRESHOLD = 20_000


def prepare_process() -> None:
    """Set up a process that belongs to `fab` or `faultline`. It is safe to call this twice."""
    handle_output_errors()
    _reset_signals()
    _reduce_garbage_collection()
    drop_notebook_backend()


def _reset_signals() -> None:
    # If our caller ignored SIGCHLD, every subprocess would seem to exit with code 0.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM, signal.SIGCHLD, signal.SIGTERM})


def _reduce_garbage_collection() -> None:
    gc.freeze()  # skip Fabric's modules in later collections
    atexit.register(gc.freeze)  # and everything else in the collections at exit
    gc.set_threshold(GC_THRESHOLD)


def drop_notebook_backend() -> None:
    """Unset the backend that notebooks export, which matplotlib rejects in their subprocesses."""
    os.environ.pop("MPLBACKEND", None)
