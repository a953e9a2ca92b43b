"""Get option values past Invoke's parser unchanged.

Invoke would treat the value in `--word=--json` as an option, and the value in `--word --` as the
end of the options. Such values are escaped before parsing, and unescaped afterwards.
"""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterable

from invoke.parser.context import ParserContext

from faultline.cluster.commands.command import Options

#: The prefix that escapes a value. NUL cannot occur in a real command line.
ESCAPE = "\0"


def escape_values(words: list[str], contexts: Iterable[ParserContext]) -> list[str]:
    """Escape the option values that Invoke would misread.

    ``words`` holds the command-line arguments, starting with the first command name. ``contexts``
    describes the options of the commands that may be among them.
    """
    value_flags = _flags_that_take_values(contexts)
    if words and words[0] == "exec":
        return _escape_exec(words, value_flags)

    escaped: list[str] = []
    for word in words:
        follows_flag = bool(escaped) and escaped[-1] in value_flags
        flag, _, value = word.partition("=")
        if word == "--" and follows_flag:
            escaped.append(f"{ESCAPE}--")
        elif flag in value_flags and value.startswith("-"):
            escaped.append(f"{flag}={ESCAPE}{value}")
        else:
            escaped.append(word)
    return escaped


def _flags_that_take_values(contexts: Iterable[ParserContext]) -> set[str]:
    return {
        flag
        for context in contexts
        for flag, argument in context.flags.items()
        if argument.takes_value
    }


def _escape_exec(words: list[str], value_flags: set[str]) -> list[str]:
    """Collapse the program and arguments given to `fab exec` into a single --command option.

    A quoted command line is left unchanged, and may be followed by more options.
    """
    program_start = _end_of_options(words, value_flags)
    exec_words = words[:program_start]
    remaining_words = words[program_start:]
    if not remaining_words or _is_quoted_command_line(remaining_words[0]):
        return words

    has_separator = remaining_words[0] == "--"
    program_words = remaining_words[1:] if has_separator else remaining_words
    if not program_words:
        return exec_words
    return [*exec_words, f"--command={ESCAPE}{_shell_line(program_words)}"]


def _end_of_options(words: list[str], value_flags: set[str]) -> int:
    """Return the index of the first word after the command's name and its options."""
    index = 1
    while index < len(words) and words[index].startswith("-") and words[index] != "--":
        if words[index] in value_flags:
            index += 1  # skip the value too
        index += 1
    return index


def _is_quoted_command_line(word: str) -> bool:
    """Tell a command line apart from a program whose path contains a space."""
    return " " in word and not shutil.which(word)


def _shell_line(program_words: list[str]) -> str:
    """Quote a program and its arguments. A single word that is not a program is shell code."""
    if len(program_words) == 1 and not shutil.which(program_words[0]):
        return program_words[0]
    return shlex.join(program_words)


def unescape_options(options: Options) -> Options:
    """Remove the escapes that `escape_values` added from the options that Invoke has parsed."""
    return {name: _unescape(value) for name, value in options.items()}


def _unescape(value: object) -> object:
    if isinstance(value, list):
        return [_unescape(element) for element in value]
    if isinstance(value, str):
        return value.removeprefix(ESCAPE)
    return value
