"""Several threads can parse the first job specifications that a process sees."""

import subprocess
import sys

#: Parses in a second thread as soon as the first thread has begun to cache its analysis of a type.
PROGRAM = """
import sys, threading
from wc.jobs.spec import JobSpec

text = JobSpec("job", "/x", "whitespace", "strict", 1, 1, ("h1",), True, 1.0).to_json()

def switch_threads(*_):
    if "__msgspec_cache__" in vars(JobSpec):
        sys.setprofile(None)
        other = threading.Thread(target=lambda: print(JobSpec.from_json(text).name))
        other.start()
        other.join()

sys.setprofile(switch_threads)
print(JobSpec.from_json(text).name)
"""


def test_a_thread_can_parse_while_another_is_parsing_for_the_first_time():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (0, b"job\njob\n")
