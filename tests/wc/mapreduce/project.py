"""A user's directory with an app and its input."""

import json
from contextlib import chdir

from wc.mapreduce.standalone.command import main

MAP = "def map(place, line):\n    yield line, 1\n"
REDUCE = "def reduce(key, values):\n    yield sum(values)\n"


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def run(directory, source, *options, text="a\n", app="app.py", input="in", output="out", code=0):
    """Run an app in ``directory``. Returns the output, or the error message if ``code`` is set."""
    write(directory, {app: source, "in": text})
    answers = []
    with chdir(directory):
        words = ["--app", app, "--input", input, "--output", output, "--json", *options]
        assert main(words, answers.append) == code, answers
    if code:
        assert not (directory / output).exists()
        return json.loads(answers[0])["error"]["message"]
    return "".join(part.read_text() for part in sorted((directory / output).glob("part-*")))
