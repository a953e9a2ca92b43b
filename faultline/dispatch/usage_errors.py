"""Turn Invoke's parse errors into helpful messages with suggestions."""

from __future__ import annotations

import difflib
import os
import re
import shlex
from collections.abc import Iterable

from invoke.exceptions import ParseError
from invoke.parser.context import ParserContext

from cgroups.common.wording import sentence

#: Options that select a command's target, and options that go by another name in some commands.
SELECTORS = ("--job", "--host", "--run", "--name")
SYNONYMS = {
    "--job": "--name", "--name": "--job", "--for": "--duration",
    "--host": "--limit", "--hosts": "--limit",
}  # fmt: skip
#: For each command, the option that a stray positional argument was most likely meant for.
MEANT = {
    "partition": "--isolate", "count": "--words", "heal": "--only", "crash-worker": "--at",
    "start-job": "--input", "stream": "--input", "retract": "--input",
    "provision": "--limit", "destroy": "--limit",
}  # fmt: skip
#: The options that a stray number may have been meant for, most likely first.
NUMBERS = ("--cpu", "--worker", "--for", "--limit")
UNKNOWN = re.compile(r"No idea what '(.*)' is!")
WITHOUT_VALUE = re.compile(r"Flag <Argument: (\S+).*> needed value and was not given one!")


def explain(error: ParseError, argv: list[str], tasks: Iterable[str]) -> str:
    """Explain the error in a command line, and suggest what to do."""
    text, context = str(error), error.context
    task = context.name if context and context.name else ""
    if match := WITHOUT_VALUE.search(text):
        text = f"--{match[1]} needs a value."
    elif match := UNKNOWN.search(text):
        # Invoke takes an unknown option for a positional argument, and then rejects a later word.
        taken = [str(argument.value) for argument in (context.positional_args if context else ())]
        word = next((value for value in taken if value.startswith("-")), match[1])
        text = _unknown(word, argv, task, _options(context), list(tasks))
    hint = f"Run `fab --help {task}` for usage." if task else "Run `fab -l` to list the commands."
    return f"{sentence(text.rstrip('!'))} {hint}"


def _unknown(word: str, argv: list[str], task: str, options: list[str], tasks: list[str]) -> str:
    previous = argv[argv.index(word) - 1] if word in argv[1:] else ""
    if previous.startswith("--") and [a.partition("=")[0] for a in argv].count(previous) > 1:
        return f"{previous} was given twice."
    if previous == task and task in MEANT and not word.startswith("-"):
        option = "--for" if task == "partition" and word[:1].isdigit() else MEANT[task]
        return f"Unexpected argument {word!r}. Did you mean {option} {shlex.quote(word)}?"
    if os.path.exists(word) or "/" in word:
        return (
            f"Unexpected argument {word!r}. Put quotes around globs and file names that contain"
            " spaces, as in --input '/path/*.txt'."
        )
    if word.startswith("-"):
        synonym = SYNONYMS.get(word.partition("=")[0], "")
        meant = f" Did you mean {synonym}?" if synonym in options else _close(word, options)
        return f"No such option: {word}.{meant}"
    similar = _close(word, tasks)
    if not task or similar:
        return f"No such command: {word}.{similar}"
    likely = (*NUMBERS, *SELECTORS) if word[:1].isdigit() else (MEANT.get(task, ""), *SELECTORS)
    option = next((name for name in likely if name in options), "")
    hint = f"Did you mean {option} {word}?" if option else f"{task} only accepts options."
    return f"Unexpected argument {word!r}. {hint}"


def _options(context: ParserContext | None) -> list[str]:
    return [] if context is None else [name for name in context.flag_names() if len(name) > 2]


def _close(word: str, names: Iterable[str]) -> str:
    similar = difflib.get_close_matches(word.partition("=")[0], list(names), n=2, cutoff=0.7)
    return f" Did you mean {' or '.join(similar)}?" if similar else ""
