"""Output is timestamped as it is captured, and none of it is lost."""

import os
import re
import subprocess
import sys
import time

import pytest

from faultline.cluster.runs.log_lines import split_time
from provision.agent.programs.capture import STAMP, Capture


@pytest.mark.parametrize(
    "output",
    ["b'one\\n\\ntwo'", "bytes(range(256))", "b'x' * 5_000_000", "b'y\\n' * 200_000 + b'last'"],
    ids=["unfinished", "binary", "huge", "flood"],
)
def test_everything_that_a_process_wrote_before_it_was_killed_is_in_the_log(tmp_path, output):
    script = f"import os, sys; sys.stdout.buffer.write({output}); sys.stdout.flush()"
    began = time.time()
    with (path := tmp_path / "log").open("wb") as log:
        capture = Capture(log.fileno())
        capture.start()
        command = [sys.executable, "-c", f"{script}; os.kill(os.getpid(), 9)"]
        subprocess.run(command, stdout=capture.pipe, check=False)
        capture.finish()  # the pipe is still open, as if an orphan had inherited it
        os.close(capture.pipe)
    text, stamps = re.subn(STAMP.encode(), b"", path.read_bytes(), flags=re.MULTILINE)
    assert text == eval(output) + b"\n"
    assert stamps == text.count(b"\n")
    assert began <= split_time(path.read_text("latin-1")[:30]).at <= time.time()


def test_a_log_that_cannot_be_written_does_not_block_the_process():
    with open("/dev/full", "wb") as log:
        capture = Capture(log.fileno())
        capture.start()
        subprocess.run(["seq", "200000"], stdout=capture.pipe, check=True, timeout=120)
        capture.finish()
        os.close(capture.pipe)
