"""Ctrl-C kills the runs in progress, even if it arrives at an awkward moment."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest

from faultline.course.grader import grading
from faultline.course.grader.grades.grade_store import Settings, Store
from faultline.course.grader.submissions import Submission
from tests.support.netns import poll


@pytest.fixture
def assert_run_is_killed(tmp_path, monkeypatch):
    """A function that grades in a fake sandbox and checks that Ctrl-C kills the sandbox.

    It takes a callback, which runs in the grading thread once the sandbox has started.
    """
    bwrap = tmp_path / "bwrap"
    bwrap.write_text("#!/bin/sh\nsleep 120\nexit 0\n")
    bwrap.chmod(0o755)

    def assert_run_is_killed(on_start):
        sandboxes = []

        def grade(*_, **__):
            with subprocess.Popen([bwrap]) as sandbox:
                sandboxes.append(sandbox)
                on_start()

        monkeypatch.setattr(grading.Grader, "run", grade)
        settings = Settings(("none",), 1, 1, 120, keep_client=False, all_runs=False)
        store = Store(tmp_path / "grades", settings)
        grader = grading.Grader(settings, None, None)
        with pytest.raises(KeyboardInterrupt):
            grading.grade_all([Submission("a", tmp_path)], store, grader, 1, print, print)
        assert [sandbox.returncode for sandbox in sandboxes] == [-signal.SIGKILL]

    return assert_run_is_killed


def test_ctrl_c_kills_a_run_that_is_being_submitted_to_the_thread_pool(
    assert_run_is_killed, monkeypatch
):
    started = threading.Event()

    class InterruptedPool(ThreadPoolExecutor):
        def submit(self, *args, **kwargs):
            super().submit(*args, **kwargs)
            poll(started.is_set)
            raise KeyboardInterrupt

    monkeypatch.setattr(grading, "ThreadPoolExecutor", InterruptedPool)
    assert_run_is_killed(started.set)


def test_ctrl_c_kills_a_run_even_if_the_signal_does_not_wake_the_main_thread(assert_run_is_killed):
    """The test sends SIGINT to another thread, to simulate its arrival just before a wait."""

    def main_thread_is_waiting():
        stack = traceback.extract_stack(sys._current_frames()[threading.main_thread().ident])
        return any(frame.name == "wait" and "futures" in frame.filename for frame in stack)

    def interrupt():
        poll(main_thread_is_waiting)
        signal.pthread_kill(threading.get_ident(), signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert_run_is_killed(interrupt)
    finally:
        signal.signal(signal.SIGINT, previous)
