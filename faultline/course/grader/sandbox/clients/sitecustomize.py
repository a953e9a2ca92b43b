"""Patches that make a submission behave as it would on the course's machines, and report on it.

Python imports this module automatically at startup. It runs with the submission's Python and
redis-py, which may be older than faultline's.
"""

import fcntl
import multiprocessing.context
import os
import select
import signal
import socket
import struct
import sys
import termios
import threading
import traceback
from contextlib import suppress
from pathlib import Path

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


#: See captured_output.py for the files that report error replies and stacks.
HOME, REPLIES, STACKS = "/home/student/", "/tmp/redis-replies", "/tmp/stacks"  # noqa: S108
#: Error replies that correct submissions get all the time.
EXPECTED_ERRORS = ("BUSYGROUP", "No matching script", "already in progress", "unknown subcommand")
label, reported = "", set()


class Labelled:
    """Wraps a stream, and starts each line with the name of the process."""

    def __init__(self, stream):
        self._stream, self._is_at_start = stream, True

    def write(self, text):
        if text:
            lines = text[:-1].replace("\n", f"\n{label}") + text[-1]
            self._stream.write(label * self._is_at_start + lines)
            self._is_at_start = text.endswith("\n")
        return len(text)

    def __getattr__(self, name):
        return getattr(self._stream, name)


def label_output(name, host=""):
    def rename(name):
        global label  # noqa: PLW0603
        label = f"[{host}{name} {os.getpid()}] "

    rename(name)
    os.register_at_fork(after_in_child=lambda: rename("worker"))
    sys.stdout, sys.stderr = Labelled(sys.stdout), Labelled(sys.stderr)


def own_frames(frame):
    return [one for one in traceback.extract_stack(frame) if one.filename.startswith(HOME)]


def report(path, text):
    with suppress(OSError), open(path, "a", errors="replace") as file:
        file.write(text)


def report_stacks(*_):
    """Report where each thread is. The grader asks for this before it gives up on a process."""
    stacks = filter(None, map(own_frames, sys._current_frames().values()))
    texts = (f"{label.strip()}\n{''.join(traceback.format_list(one[-4:]))}\n" for one in stacks)
    report(STACKS, "".join(texts))


def note_error_reply(error, *arguments, **options):
    """Report an error reply, even if the submission goes on to ignore it."""
    redis.RedisError.__init__(error, *arguments, **options)
    text = " ".join(str(error).split())[:200]
    if text not in reported and len(reported) < 5 and not any(map(text.count, EXPECTED_ERRORS)):
        reported.add(text)
        for frame in own_frames(sys._getframe())[-1:]:
            report(REPLIES, f"{frame.filename[len(HOME) :]}, line {frame.lineno}: {text}\n")


def is_reply_coming(connection):
    """Return whether a server has received the request, and is running or waiting for a CPU."""
    if struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0]:
        return False  # the request is unacknowledged, so there is a partition
    for path in Path("/proc").glob("*/stat"):
        with suppress(OSError):
            if b"-server) R " in path.read_bytes():
                return True
    return bool(select.select([connection], [], [], 0)[0])


def patient(receive):
    """Wrap a socket's method, so that a busy machine cannot make it time out."""

    def patiently(connection, *arguments):
        while True:
            try:
                return receive(connection, *arguments)
            except socket.timeout:  # noqa: UP041 - a class of its own before Python 3.10
                if not is_reply_coming(connection):
                    raise

    return patiently


signal.signal(signal.SIGURG, report_stacks)
redis.ResponseError.__init__ = note_error_reply
socket.socket.recv = patient(socket.socket.recv)
socket.socket.recv_into = patient(socket.socket.recv_into)
