"""Keep a command running on a host."""

import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.support.netns import SECONDS, poll


def is_running(text):
    return subprocess.run(["pgrep", "-f", text], capture_output=True, check=False).returncode == 0


@contextmanager
def hanging_command(connector):
    """Run a command during the block, which must end it. Yield the future of its result."""
    sleep = f"sleep 600.{secrets.randbelow(10**9)}"
    with ThreadPoolExecutor() as threads:
        result = threads.submit(connector.run, f"{sleep}; true", timeout=SECONDS)
        poll(lambda: is_running(f"^{sleep}"))
        yield result
        poll(lambda: not is_running(f"^{sleep}"))
