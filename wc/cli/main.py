"""Manage jobs on this host. Each command prints one or more JSON objects to standard output.

`fab` runs these commands as the worker user, but you can also run them by hand. The exit code is 0
on success, 1 if the request was rejected and 2 for a usage error.
"""

from __future__ import annotations

import argparse
import errno
import gc
import json
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import msgspec

from wc import hold_points
from wc.errors import WordCountError
from wc.host import config
from wc.requests import (  # noqa: F401 - importing a request adds it to COMMANDS
    input_requests,
    job_requests,
    map_reduce_requests,
    replica_requests,
    stream_requests,
    word_requests,
)
from wc.requests.local_host import LocalHost
from wc.requests.word_count_request import COMMANDS, Stdin, WordCountRequest, option_name


def main(argv: list[str] | None = None) -> int:
    options = vars(parser().parse_args(argv))
    try:
        host = LocalHost(config.load(options.pop("config")))
        hold_points.enable(host.config.jobs)
        reply = _request(COMMANDS[options.pop("command")], options).run(host)
        for line in reply if isinstance(reply, Iterator) else [reply]:
            if isinstance(line, bytes):  # see wc/requests/word_count_request.py
                sys.stdout.buffer.writelines([b"\0%d\n" % len(line), line])
                sys.stdout.flush()
            else:
                print(json.dumps(line), flush=True)
    except (WordCountError, ValueError, OSError) as error:
        message = str(error)
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            message = f"{error.strerror}. Free up disk space on this host and try again."
        print(message, file=sys.stderr)
        return 1
    return 0


@cache
def parser() -> argparse.ArgumentParser:
    """Return a parser with a subcommand for each request in wc/requests/."""
    parser = argparse.ArgumentParser(
        prog="python -m wc",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="example: python -m wc top --config etc/wc.json --limit 20",
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for name, kinds in sorted(COMMANDS.items()):
        summary = (kinds[0].__doc__ or "").partition("\n")[0]
        command = commands.add_parser(
            name, help=summary, description=summary, argument_default=argparse.SUPPRESS
        )
        command.set_defaults(command=name)
        command.add_argument("--config", type=Path, required=True, help="Path to wc.json.")
        for field, (annotation, text) in _fields(kinds).items():
            if isinstance(text, str):
                required = field in kinds[0].required_fields()
                command.add_argument(
                    option_name(field), required=required, help=text, **_parsing(annotation)
                )
    return parser


def _fields(kinds: list[type[WordCountRequest[Any]]]) -> dict[str, tuple[Any, str | Stdin]]:
    return {name: field for kind in kinds for name, field in kind.fields.items()}


def _parsing(annotation: Any) -> dict[str, Any]:
    """Return the argparse settings for an option of the given type."""
    origin = get_origin(annotation)
    if annotation is bool or origin is Literal:
        return {"action": "store_true"}
    if origin is list:
        return {"action": "append"}
    if origin is tuple:
        return {"nargs": "+"}
    return {"type": get_args(annotation)[0] if origin else annotation}  # such as `int | None`


def _request(
    kinds: list[type[WordCountRequest[Any]]], values: dict[str, Any]
) -> WordCountRequest[Any]:
    """Build a request from the values of its options, and from standard input.

    If several kinds of request share the command, use the last one whose required fields are
    all present. Raises ValueError if standard input is invalid.
    """
    if kinds[0].many_files:
        gc.disable()
    fields = {name: field for name, field in _fields(kinds).items() if isinstance(field[1], Stdin)}
    text = sys.stdin.read() if fields else ""
    read_json = cache(lambda: json.loads(text))
    try:
        for name, (annotation, source) in fields.items():
            if source is Stdin.TEXT:
                values[name] = text
            elif source is Stdin.JSON:
                values[name] = msgspec.convert(read_json(), annotation)
            elif name in msgspec.convert(read_json(), dict):
                values[name] = msgspec.convert(read_json()[name], annotation)
    except ValueError as error:
        raise ValueError(f"Standard input is not valid JSON for this command: {error}") from None
    for kind in reversed(kinds):
        if not (missing := kind.required_fields() - values.keys()):
            request: WordCountRequest[Any] = kind(**values)
            return request
    raise ValueError(f"The JSON object on standard input is missing {', '.join(sorted(missing))}.")
