"""Manage jobs on this host. Each command prints one or more JSON objects to standard output.

The exit code is 0 on success, 1 if the request was rejected and 2 for a usage error.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin, get_type_hints

import msgspec

from wc.requests import (  # noqa: F401 - importing a request adds it to COMMANDS
    clock_requests,
    input_requests,
    job_requests,
    map_reduce_requests,
    replica_requests,
    stream_requests,
    word_requests,
)
from wc.requests.local_host import EXPECTED_ERRORS, LocalHost, describe
from wc.requests.word_count_request import (
    COMMANDS,
    RequestClass,
    Stdin,
    WordCountRequest,
    option_name,
)

#: The commands that `--help` and the manual list. The others are steps of a `fab` command.
BY_HAND = (
    "checkpoint",
    "count",
    "export",
    "files",
    "import",
    "job",
    "jobs",
    "repair",
    "results",
    "state",
    "top",
    "watch",
    "windows",
)


class Field(NamedTuple):
    """A request's field. ``source`` is the help text of its option, if it has one."""

    type: Any
    source: str | Stdin | None


def main(argv: list[str] | None = None) -> int:
    """Run the request that a command line describes, print its reply and return the exit code."""
    options = vars(parser().parse_args(argv))
    config_path = options.pop("config")
    request_classes = COMMANDS[options.pop("command")]

    try:
        host = LocalHost.load(config_path, report=_print_progress)
        request = _build_request(request_classes, options)
        _print_reply(request.run(host))
    except EXPECTED_ERRORS as error:
        print(describe(error), file=sys.stderr)
        return 1
    return 0


def _print_progress(done: int, total: int = 0) -> None:
    _print_reply({"done": done, "of": total} if total else {"done": done})


def _print_reply(reply: object) -> None:
    """Print a reply as a line of JSON. If it is an iterator, print each message as it arrives."""
    messages = reply if isinstance(reply, Iterator) else [reply]
    for message in messages:
        if isinstance(message, bytes):
            # Raw bytes follow a line with a NUL and their size, which cannot be mistaken for JSON.
            header = b"\0%d\n" % len(message)
            sys.stdout.buffer.writelines([header, message])
            sys.stdout.flush()
        else:
            print(json.dumps(message, default=msgspec.to_builtins), flush=True)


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
    for name, request_classes in sorted(COMMANDS.items()):
        docstring = request_classes[0].__doc__ or ""
        summary, _, _ = docstring.partition("\n")
        listing: dict[str, Any] = {"help": summary} if name in BY_HAND else {}
        # Suppress argparse's defaults, so that the request's own defaults apply.
        command = commands.add_parser(
            name, description=summary, argument_default=argparse.SUPPRESS, **listing
        )
        command.set_defaults(command=name)
        _add_options(command, request_classes)
    return parser


def _add_options(command: argparse.ArgumentParser, request_classes: list[RequestClass]) -> None:
    """Add an option for each field of a command's requests that is not sent on standard input."""
    command.add_argument("--config", type=Path, required=True, help="Path to wc.json.")

    # The first class is the command's basic form. Any others add options to it.
    required = _required_fields(request_classes[0])
    for name, field in _all_fields(request_classes).items():
        if isinstance(field.source, str):
            settings = _argparse_settings(field)
            command.add_argument(
                option_name(name), required=name in required, help=field.source, **settings
            )


def _all_fields(request_classes: list[RequestClass]) -> dict[str, Field]:
    fields: dict[str, Field] = {}
    for request_class in request_classes:
        hints = get_type_hints(request_class, include_extras=True)
        for name in request_class.__struct_fields__:
            hint = hints[name]
            is_annotated = get_origin(hint) is Annotated
            fields[name] = Field(*get_args(hint)) if is_annotated else Field(hint, None)
    return fields


def _required_fields(request_class: RequestClass) -> set[str]:
    return {field.name for field in msgspec.structs.fields(request_class) if field.required}


def _argparse_settings(field: Field) -> dict[str, Any]:
    """Return the arguments for `add_argument` that parse a value of the field's type."""
    generic_type = get_origin(field.type)  # for example, `list` for `list[str]`
    if field.type is bool or field.type == Literal[True]:
        return {"action": "store_true"}
    if generic_type is list:
        return {"action": "append"}
    if generic_type is tuple:
        return {"nargs": "+"}
    if generic_type:  # an optional value, such as `int | None`
        value_type, _none = get_args(field.type)
        return {"type": value_type}
    return {"type": field.type}


def _build_request(
    request_classes: list[RequestClass], options: Mapping[str, Any]
) -> WordCountRequest[Any]:
    """Build a request from the values of its options, and from standard input.

    Raises ValueError if standard input is invalid.
    """
    if request_classes[0].many_files:
        gc.disable()  # with a long list of files, garbage collection would take most of the time

    stdin_values = _read_stdin(_all_fields(request_classes))
    arguments = {**options, **stdin_values}
    request_class = _choose_class(request_classes, set(arguments))
    return request_class(**arguments)


def _choose_class(request_classes: list[RequestClass], argument_names: set[str]) -> RequestClass:
    """Return the most specific form of a command that has all of its required arguments.

    For example, `top` is a ReadTop, but `top --tsv` is a StreamTsv.
    """
    for request_class in reversed(request_classes):  # the basic form is listed first
        if _required_fields(request_class) <= argument_names:
            return request_class

    # argparse has already checked the options, so the missing arguments belong on standard input.
    missing = _required_fields(request_classes[0]) - argument_names
    raise ValueError(f"The JSON object on standard input is missing {', '.join(sorted(missing))}.")


def _read_stdin(fields: Mapping[str, Field]) -> dict[str, Any]:
    """Return the values of those fields that are sent on standard input."""
    stdin_fields = {
        name: field for name, field in fields.items() if not isinstance(field.source, str)
    }
    if not stdin_fields:
        return {}

    text = sys.stdin.read()
    try:
        return _decode_stdin(text, stdin_fields)
    except ValueError as error:
        raise ValueError(f"Standard input is not valid JSON for this command: {error}") from None


def _decode_stdin(text: str, fields: Mapping[str, Field]) -> dict[str, Any]:
    """Decode fields from standard input, and check their types. Missing keys are left out."""
    has_json_fields = any(field.source is not Stdin.TEXT for field in fields.values())
    document = json.loads(text) if has_json_fields else None

    values: dict[str, Any] = {}
    for name, field in fields.items():
        match field.source:
            case Stdin.TEXT:  # the field is the whole text
                values[name] = text
            case Stdin.JSON:  # the field is the whole JSON document
                values[name] = msgspec.convert(document, field.type)
            case None:  # the field is one key of a JSON object
                json_object = msgspec.convert(document, dict)
                if name in json_object:
                    values[name] = msgspec.convert(json_object[name], field.type)
    return values
