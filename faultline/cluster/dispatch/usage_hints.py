"""Turn Invoke's parse errors into messages that name the mistake and say what to do."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable

from invoke.exceptions import ParseError
from invoke.parser.context import ParserContext

from faultline_common.files.redaction import without_secret
from faultline_common.wording import sentence

#: Invoke's error has no field for the word in question, only this message.
UNKNOWN_WORD_MESSAGE = re.compile(r"""No idea what ['"](.*)['"] is!""")
#: How similar a name must be to a misspelled word to be suggested, from 0 to 1.
MIN_SIMILARITY = 0.7


def unknown_word_error(word: str, context: ParserContext | None = None) -> ParseError:
    """Return the error that Invoke raises for a word that it does not recognize."""
    return ParseError(f"No idea what {word!r} is!", context)


def explain(error: ParseError, task_names: Iterable[str]) -> str:
    """Explain the error in a command line, and suggest what to do."""
    task = error.context or ParserContext()

    problem = str(error).rstrip("!")
    if unknown_word := UNKNOWN_WORD_MESSAGE.search(str(error)):
        word = _option_taken_as_argument(task) or unknown_word[1]
        problem = _explain_word(without_secret(word), task, task_names)

    if task.name:
        return f"{sentence(problem)} Run `fab --help {task.name}` for usage."
    return f"{sentence(problem)} Run `fab -l` to list the commands."


def _option_taken_as_argument(task: ParserContext) -> str | None:
    """Return an unknown option that Invoke took for a positional argument, if there is one.

    Invoke then rejects a later word, although the option is the real mistake.
    """
    for argument in task.positional_args:
        value = str(argument.value)
        if value.startswith("-"):
            return value
    return None


def _explain_word(word: str, task: ParserContext, task_names: Iterable[str]) -> str:
    if word.startswith("-"):
        # --for resembles --force and --forget, which turn off guards and must not be suggested.
        flags = () if word == "--for" else task.flag_names()
        return f"No such option: {word}.{_did_you_mean(word, flags)}"

    suggestion = _did_you_mean(word, task_names)
    if suggestion or not task.name:
        return f"No such command: {word}.{suggestion}"
    return (
        f"Unexpected argument '{word}'. Give each value after its option, put quotes around globs,"
        " and write lists without spaces."
    )


def _did_you_mean(word: str, names: Iterable[str]) -> str:
    """Return a question to append to an error message, or "" if no name is similar."""
    similar = difflib.get_close_matches(word, names, n=2, cutoff=MIN_SIMILARITY)
    return f" Did you mean {' or '.join(similar)}?" if similar else ""
