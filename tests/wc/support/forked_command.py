"""Run `python -m wc` in a child of the tests' fork server, which preloads this module."""

import io
import os
import sys
from pathlib import Path

from wc.cli import main, server

server.preload()
main.parser()


def run(words: list[str], stdin: str, environment: dict[str, str], out: Path, err: Path) -> None:
    os.environ.clear()
    os.environ.update(environment)
    sys.stdin = io.StringIO(stdin)
    for number, path in enumerate((out, err), 1):
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT), number)
    sys.exit(main.main(words))
