"""Finding the first traceback in a submission's output."""

from __future__ import annotations

import subprocess

from faultline.course.grader.sandbox.captured_output import HEADER, Output, first_traceback

FRAME = '  File "/home/student/worker.py", line 7, in run\n    count(path)\n'
LIBRARY = '  File "/usr/lib/python3/redis.py", line 9, in call\n    send()\n'


def test_one_traceback_is_recovered_from_the_interleaved_output_of_two_processes() -> None:
    text = (
        f"{HEADER}\nProcess Process-2:\n{HEADER}\n{FRAME}{FRAME}{LIBRARY}KeyError: 1\nKeyError: 1\n"
    )
    assert first_traceback(text) == f"{HEADER}\n{FRAME}KeyError: 1"


def test_chained_exceptions_are_kept_together() -> None:
    chained = "\nDuring handling of the above exception, another exception occurred:\n\n"
    text = f"{HEADER}\n{FRAME}KeyError: 1\n{chained}{HEADER}\n{FRAME}ValueError: 2"
    assert first_traceback(f"{text}\nmore output\n") == text


def test_a_logging_error_is_skipped_in_favor_of_the_fatal_exception() -> None:
    logged = f"--- Logging error ---\n{HEADER}\nOSError: full\n"
    script = f"print({logged!r} + 'x' * 1_000_000); raise KeyError(1)"
    command = ["python3", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        output = Output(process)
        output.wait(60)
    assert output.traceback.endswith("KeyError: 1")
    assert output.text.startswith("--- Logging error ---")
    assert "bytes omitted" in output.text
