"""Python imports this before any program of a submission, to behave as on the course's machines.

It runs with the submission's Python and redis-py, which may be older than faultline's.
"""

import multiprocessing.context
import sys
import threading
import traceback

import redis

# From 3.14 on Python starts processes by a server, which must pickle their arguments.
# set_start_method would take the choice from the submission, which may make it only once.
multiprocessing.context._default_context._default_context = multiprocessing.get_context("fork")


def print_exception(kind, error, frames):
    """Write a traceback at once: those of workers that fail together would mix."""
    sys.stderr.write("".join(traceback.format_exception(kind, error, frames)))


def print_thread_exception(raised):
    if raised.exc_type is not SystemExit:
        print_exception(raised.exc_type, raised.exc_value, raised.exc_traceback)


def print_exc(limit=None, file=None, chain=True):
    """multiprocessing calls this."""
    (file or sys.stderr).write(traceback.format_exc(limit, chain))


sys.excepthook, threading.excepthook = print_exception, print_thread_exception
traceback.print_exc = print_exc

_send, _init = redis.Connection.send_command, redis.Redis.__init__


def send_command(self, *words, **options):
    """Name the user in `AUTH password`: in that form a Redis without a password takes any."""
    if len(words) == 2 and words[0] == "AUTH":
        words = ("AUTH", "default", words[1])
    return _send(self, *words, **options)


def init(self, *arguments, **options):
    """Serve copies of the reference that were written for a later redis-py.

    They name protocol 2, the only one of redis-py 4, and expect retries of a refused connection.
    """
    if options.get("protocol") == 2:
        del options["protocol"]
        if options.get("retry_on_error"):
            options["retry_on_error"] = [*options["retry_on_error"], OSError]
    _init(self, *arguments, **options)


redis.Connection.send_command = send_command
if redis.VERSION[0] == 4:
    redis.Redis.__init__ = init
