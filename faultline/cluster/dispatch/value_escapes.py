"""Get option values past Invoke's parser, without any being changed or ignored.

Invoke would treat the value in `--word=--json` as an option, so such a value is escaped before
parsing, and unescaped afterwards. Invoke would also ignore the --input in `--input --json`, and
take the second value of a repeated option for something else. Those mistakes are refused here.
"""

from __future__ import annotations

import shlex
import shutil
from collections import deque
from collections.abc import Mapping

from invoke.exceptions import ParseError
from invoke.parser.context import ParserContext

from faultline.cluster.commands.command import Options

#: The prefix that escapes a value. NUL cannot occur in a real command line.
ESCAPE = "\0"


def escape_values(words: list[str], tasks: Mapping[str, ParserContext]) -> list[str]:
    """Prepare a command line for Invoke. ``words`` starts with the name of the first task.

    Raises ParseError if an option has no value, or has two but takes only one.
    """
    if words[:1] == ["exec"]:
        words = _join_program(words, tasks["exec"])

    escaped = []
    task = ParserContext()
    seen_flags: set[str] = set()
    remaining = deque(words)
    while remaining:
        word = remaining.popleft()
        if word in tasks:
            task = tasks[word]
            seen_flags.clear()

        flag, equals, value = word.partition("=")
        if not _needs_value(flag, task):
            escaped.append(word)
            continue

        if not equals:
            if not remaining or remaining[0].startswith("--"):
                advice = f"If it starts with --, write {flag}=VALUE."
                raise ParseError(f"{flag} needs a value. {advice}", task)
            value = remaining.popleft()
        if flag in seen_flags and task.flags[flag].kind is not list:
            raise ParseError(f"{flag} was given twice.", task)

        seen_flags.add(flag)
        escaped.append(f"{flag}={ESCAPE}{value}" if value in task.flags else f"{flag}={value}")
    return escaped


def _needs_value(flag: str, task: ParserContext) -> bool:
    return flag in task.flags and task.flags[flag].takes_value and not task.flags[flag].optional


def _join_program(words: list[str], task: ParserContext) -> list[str]:
    """Collapse the program and arguments given to `fab exec` into a single --command option."""
    start = 1
    while start < len(words) and words[start].startswith("-") and words[start] != "--":
        start += 2 if _needs_value(words[start], task) else 1

    exec_words = words[:start]
    program = words[start:]
    if program[:1] == ["--"]:
        program = program[1:]
    elif program and " " in program[0] and not shutil.which(program[0]):
        # This is a quoted command line, which more options may follow.
        return [*exec_words, f"--command={program[0]}", *program[1:]]
    if not program:
        return exec_words

    is_shell_code = len(program) == 1 and not shutil.which(program[0])
    line = program[0] if is_shell_code else shlex.join(program)
    return [*exec_words, f"--command={line}"]


def unescape_options(options: Options) -> Options:
    """Remove the escapes that `escape_values` added from the options that Invoke has parsed."""
    return {name: _unescape(value) for name, value in options.items()}


def _unescape(value: object) -> object:
    if isinstance(value, list):
        return [_unescape(element) for element in value]
    if isinstance(value, str):
        return value.removeprefix(ESCAPE)
    return value
