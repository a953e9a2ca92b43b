"""Helpers that write an app and its input to a directory, and run the app in this process."""

import json
import math
from contextlib import chdir
from unittest import mock

from wc.mapreduce import job_summary
from wc.mapreduce.standalone.standalone_command import main

MAP = "def map(place, line):\n    yield line, 1\n"
REDUCE = "def reduce(key, values):\n    yield sum(values)\n"


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def run(
    directory,
    source,
    *options,
    text="a\n",
    app="app.py",
    input="in",
    output="out",
    code=0,
    warns=None,
):
    """Run an app in ``directory``. Return its output, or its error if ``code`` is not zero.

    ``warns`` is an optional list of substrings, one for each expected warning, in order.
    """
    write(directory, {app: source})
    (directory / "in").write_bytes(text if isinstance(text, bytes) else text.encode())
    answers = []
    # A busy machine must not trigger the warning about a slow reduce task.
    with chdir(directory), mock.patch.object(job_summary, "SLOW_SECONDS", math.inf):
        words = ["--app", app, "--input", input, "--output", output, "--json", *options]
        assert main(words, answers.append) == code, answers
    if code:
        assert not (directory / output).exists()
        return json.loads(answers[0])["error"]["message"]
    if warns is not None:
        warnings = json.loads(answers[0])["warnings"]
        assert len(warnings) == len(warns), warnings
        assert all(text in warning for text, warning in zip(warns, warnings, strict=True)), warnings
    return "".join(part.read_text() for part in sorted((directory / output).glob("part-*")))
