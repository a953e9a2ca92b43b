"""Work that the fork server (wc/cli/fork_server.py) does once, on behalf of all its children."""

from __future__ import annotations

from importlib import import_module

import msgspec

from wc.cli import main
from wc.core.config import Config
from wc.jobs.stream import Stream
from wc.jobs.tasks import Tasks
from wc.replication.checkpoints import Checkpoint


def preload() -> None:
    """Import modules and fill the caches that nearly every command needs.

    This does not read the host's configuration, which can change while the server is running.
    """
    for module in ("file_commands", "replica_commands", "replica_progress", "task_commands"):
        import_module(f"wc.cli.{module}")
    import_module("encodings.idna")  # the first connection to Redis loads this codec
    # The parser is cached, and argparse compiles its regular expressions on first use.
    main.parser().parse_args(["top", "--config", "wc.json", "--repair"])
    for kind in (Config, Stream, Tasks, Checkpoint):
        msgspec.json.Decoder(kind)  # msgspec keeps its analysis of each type
