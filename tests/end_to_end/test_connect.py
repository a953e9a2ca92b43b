"""`fab connect` explains how to read the published counts with any Redis client."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.end_to_end.support import shares_cluster, write_texts

pytestmark = [pytest.mark.cluster, shares_cluster]

FORBIDDEN = (
    "set {read}:counts 1",
    "del {read}:counts",
    "zadd {read}:counts 1 x",
    "hgetall {read}:files",
    "get {read}:applied:h1",
    "hset wc:jobs x y",
    "keys *",
    "flushall",
    "config get *",
    "fcall_ro wc_status 0",
    "shutdown",
)


def follow_instructions(cluster, job):
    """Run the commands that `fab connect` prints, outside the host's namespace."""
    instructions = cluster.fab("connect", "--host", "h2").stdout.replace("{JOB}", f"{{{job}}}")
    lines = re.findall(r"^    (.*)$", instructions, re.MULTILINE)
    code = lines.index("import os, redis")
    shell = [*lines[:code], f"{sys.executable} - <<'END'", *lines[code:], "END", ""]
    done = subprocess.run(
        "bash",
        input="\n".join(shell),
        capture_output=True,
        text=True,
        check=False,
        env=os.environ | {"REDISCLI_AUTH": ""},
    )
    assert done.returncode == 0, f"{instructions}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def test_fab_connect_prints_working_commands_for_reading_the_counts(cluster, folder):
    cluster.call("start-job", "--input", write_texts(folder, a="one the the"), "--name", "read")
    output = follow_instructions(cluster, "read")
    assert "the\n2\none\n1\n2.0 {" in output
    assert "read\n" in output
    assert "'words': '2'" in output


def test_the_reader_account_is_limited_to_reading_published_counts(cluster):
    login = cluster.call("connect", "--host", "h2")
    password = Path(login["password_file"]).read_text().strip()
    for command in FORBIDDEN:
        done = subprocess.run(
            ["redis-cli", "-s", login["socket"], "--user", login["user"], *command.split()],
            capture_output=True,
            text=True,
            check=False,
            env=os.environ | {"REDISCLI_AUTH": password},
        )
        assert "NOPERM" in done.stdout, (command, done.stdout, done.stderr)
    assert Path(login["password_file"]).stat().st_mode & 0o777 == 0o600
    assert Path(login["socket"]).stat().st_mode & 0o777 == 0o700
