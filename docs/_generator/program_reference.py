"""Describe the scripts and the `python -m` programs, for wc.md.

Each version of Python formats argparse's help differently, so this module reads the options from
the parser. argparse only offers private attributes for that.
"""

import argparse
import inspect
import re
import subprocess
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

from faultline_common.reporting.formats import format_list
from faultline_common.wording import sentence
from wc.cli import main as host_commands

from . import markup

CHECKOUT = Path(__file__).resolve().parents[2]


def show_script_help(script: str) -> Iterator[str]:
    """Show what a shell script prints for `--help`."""
    yield markup.code_block(subprocess.check_output([CHECKOUT / script, "--help"], text=True))


def show_docstring(module: str) -> Iterator[str]:
    """Show a module's docstring, for a program that uses it as its usage message."""
    yield markup.code_block(inspect.getdoc(import_module(module)) or "")


def describe_program(parser_factory: str) -> Iterator[str]:
    """Describe a program, given the qualified name of the function that returns its parser."""
    create_parser = resolve_name(parser_factory)
    yield from _describe_parser(create_parser())


def describe_host_commands(*, everything: bool = False) -> Iterator[str]:
    """Describe the `python -m wc` commands that are useful by hand, or else all of them."""
    for action in host_commands.parser()._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, parser in action.choices.items():
                if everything or name in host_commands.BY_HAND:
                    yield f"### wc {name}"
                    yield from _describe_parser(parser)


def _describe_parser(parser: argparse.ArgumentParser) -> Iterator[str]:
    if parser.description:
        yield markup.paragraph(markup.inline(parser.description))

    options = [action for action in parser._actions if _is_documented(action)]
    yield markup.join_items(map(_describe_option, options))

    for group in parser._mutually_exclusive_groups:
        flags = [f"`{action.option_strings[-1]}`" for action in group._group_actions]
        if group.required:
            yield markup.paragraph(f"Pass exactly one of {format_list(flags)}.")
        else:
            yield markup.paragraph(f"{format_list(flags)} cannot be combined.")

    if parser.epilog:
        yield from _describe_epilog(parser.epilog)


def _describe_epilog(epilog: str) -> Iterator[str]:
    """Convert the text at the end of a program's help: its exit codes, and then any examples."""
    text, *examples = re.split(r"[Ee]xample: ", epilog)
    yield markup.prose(sentence(text.strip()))
    yield from map(markup.code_block, examples)


def _is_documented(action: argparse.Action) -> bool:
    return action.dest != "help" and action.help != argparse.SUPPRESS


def _describe_option(action: argparse.Action) -> str:
    term = f"`{_usage(action)}`"
    if action.required:
        term += " (required)"

    help_text = (action.help or "") % vars(action)  # argparse expands `%(default)s` and `%%`
    return markup.definition(term, help_text)


def _usage(action: argparse.Action) -> str:
    """Return how an option is written, such as `--limit LIMIT`."""
    words = list(action.option_strings[-1:])  # empty for a positional argument
    if action.nargs != 0:
        words.append(_placeholder(action))
    if action.nargs in ("+", "*"):
        words.append("...")
    return " ".join(words)


def _placeholder(action: argparse.Action) -> str:
    if action.metavar:
        return str(action.metavar)
    if action.choices:
        return "|".join(map(str, action.choices))
    return action.dest.upper()
