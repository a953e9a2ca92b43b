"""The named pipe that wakes the driver when a job is submitted."""

import fcntl
import threading
from contextlib import closing

import pytest

from wc.jobs.wakeup_pipe import NAME, WakeupPipe, notify


@pytest.fixture
def pipe(tmp_path):
    with closing(WakeupPipe(tmp_path)) as pipe:
        yield pipe


def test_a_notification_wakes_a_waiting_reader(tmp_path, pipe):
    threading.Timer(0.01, notify, (tmp_path,)).start()
    assert pipe.wait(120)


def test_several_pending_notifications_cause_only_one_wakeup(tmp_path, pipe):
    for _ in range(3):
        notify(tmp_path)
    assert pipe.wait(0)
    assert not pipe.wait(0.01)


def test_a_notification_is_dropped_if_no_driver_is_running(tmp_path):
    notify(tmp_path)  # the pipe does not exist yet
    WakeupPipe(tmp_path).close()
    notify(tmp_path)  # the pipe has no reader
    with closing(WakeupPipe(tmp_path)) as pipe:
        assert not pipe.wait(0)


def test_notifying_does_not_block_when_the_pipe_is_full(tmp_path, pipe):
    with (tmp_path / NAME).open("rb+", buffering=0) as file:
        file.write(bytes(fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, 4096)))
    notify(tmp_path)
    assert pipe.wait(0)


def test_the_pipe_replaces_a_regular_file_with_the_same_name(tmp_path):
    (tmp_path / NAME).write_text("not a pipe")
    notify(tmp_path)
    with closing(WakeupPipe(tmp_path)) as pipe:
        assert not pipe.wait(0)
        notify(tmp_path)
        assert pipe.wait(0)
