"""Patches that make a submission behave as it would on the course's machines.

Python imports this module automatically at startup. It runs with the submission's Python and
redis-py, which may be older than faultline's.
"""

import multiprocessing.context
import sys
import threading
import traceback

import redis

# Python 3.14 defaults to "forkserver", which requires picklable arguments. Avoid
# set_start_method(), because it can be called only once and the submission may need it.
multiprocessing.context._default_context._default_context = multiprocessing.get_context("fork")


def print_exception(kind, error, frames):
    """Print a traceback in one write, so that output from several workers is not interleaved."""
    sys.stderr.write("".join(traceback.format_exception(kind, error, frames)))


def print_thread_exception(raised):
    if raised.exc_type is not SystemExit:
        print_exception(raised.exc_type, raised.exc_value, raised.exc_traceback)


def print_exc(limit=None, file=None, chain=True):
    """Like traceback.print_exc(), but print the whole traceback in one write.

    This replacement is needed because `multiprocessing` uses print_exc() to report exceptions.
    """
    (file or sys.stderr).write(traceback.format_exc(limit, chain))


sys.excepthook, threading.excepthook = print_exception, print_thread_exception
traceback.print_exc = print_exc

_send, _init = redis.Connection.send_command, redis.Redis.__init__


def send_command(self, *words, **options):
    """Add the default username to AUTH commands, so that a passwordless Redis accepts them."""
    if len(words) == 2 and words[0] == "AUTH":
        words = ("AUTH", "default", words[1])
    return _send(self, *words, **options)


def init(self, *arguments, **options):
    """Initialize a redis-py 4 client from options that were meant for a newer version.

    Submissions based on the reference solution pass protocol=2, which version 4 does not accept.
    They also expect refused connections to be retried.
    """
    if options.get("protocol") == 2:
        del options["protocol"]
        if options.get("retry_on_error"):
            options["retry_on_error"] = [*options["retry_on_error"], OSError]
    _init(self, *arguments, **options)


redis.Connection.send_command = send_command
if redis.VERSION[0] == 4:
    redis.Redis.__init__ = init
