r"""Split the inventory's command lines into arguments.

A command line means what it would in a shell, or it is refused. No shell runs it, so it can only be
one command whose arguments are plain text, with a shell's quotes and backslashes:

    sh -c "echo \$HOME"     the arguments are `sh`, `-c` and `echo $HOME`
    rm -f *.log; sync       refused, because of `*`

There are two additions. Placeholders such as {address} are filled in after the line is split. A
line that starts with a hyphen continues the previous one, because it cannot be a command.
"""

from __future__ import annotations

import re
from typing import NamedTuple

#: The commands that only exist inside a shell, and the words that start its compound commands.
SHELL_COMMANDS = frozenset(
    """
    ! . : [[ ]] { } alias bg break builtin case cd chdir command continue declare do done elif else
    esac eval exec exit export fc fg fi for function getopts hash if in jobs let local popd pushd
    read readonly return select set shift shopt source then times trap type typeset ulimit umask
    unalias unset until wait while
    """.split()  # noqa: SIM905 - a list would take a line for each word
)
#: Stands for a quoted character, which has no special meaning.
_QUOTED = "\0"
_CONTINUATION = "\\\n"

_PART = re.compile(
    r"""
      (?P<space>[ \t\n]+)
    | '(?P<single>[^']*)'
    | "(?P<double>(?:\\.|[^"\\])*)"
    | \\(?P<escaped>.)
    | (?P<plain>[^ \t\n'"\\]+)
    """,
    re.VERBOSE | re.DOTALL,
)
#: Between double quotes, a backslash only escapes these characters.
_ESCAPE_IN_DOUBLE_QUOTES = re.compile(r'\\([$`"\\\n])')
#: What a shell expands even between double quotes.
_EXPANSION = re.compile(r"`|\$(?:\w+|\{\w*\}?|[-(\[@*#?$!])")
#: What a shell only interprets outside quotes. Some of it is specific to bash.
_UNQUOTED_SYNTAX = re.compile(
    r"""
      [|&;<>]+ | [()]                   # operators
    | [*?] | \[.+\]                     # wildcards
    | ^\#                               # a comment
    | ^~ | ^\w+=(?:.*:)?~               # a home directory
    | \$(?=\0)                          # $'...' and $"..."
    | \{(?!all:|peers:)[^{}]*(?:,|\.\.)[^{}]*\}     # {a,b} and {1..3}
    """,
    re.VERBOSE,
)
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*\+?=")


class _Word(NamedTuple):
    """One argument of a command line.

    `unquoted` is the word as it was written, with _QUOTED in place of each quoted part. `expansion`
    is the first thing that a shell would expand between its double quotes, if any.
    """

    text: str = ""
    unquoted: str = ""
    expansion: str = ""
    starts_line: bool = False

    def with_quoted(self, text: str) -> _Word:
        return self._replace(text=self.text + text, unquoted=self.unquoted + _QUOTED)


def split(line: str) -> tuple[str, ...]:
    """Return a command line's arguments. Raises ValueError if a quote or escape is unfinished.

    The line must not be run unless `shell_problem` accepts it.
    """
    return tuple(word.text for word in _words(line))


def shell_problem(key: str, line: str) -> str:
    """Return an error message if a shell would read the command line `key` differently, or ""."""
    not_a_shell = f"{key} is not run by a shell"
    wrap = "wrap the line in `sh -c '...'`"
    words = _words(line)

    command = words[0]
    if command.text in SHELL_COMMANDS:
        return f"{not_a_shell}, so it cannot start with `{command.text}`. To use a shell, {wrap}."
    if assignment := _ASSIGNMENT.match(command.unquoted):
        return (
            f"{not_a_shell}, so {assignment[0]} would not set a variable. Set it in the program's"
            " `environment`, or start the line with `env`."
        )

    for word in words:
        if word is not command and word.starts_line and not word.text.startswith("-"):
            return (
                f"{not_a_shell}, so the line that starts with {word.text!r} would not be a new"
                f" command. To run several commands, {wrap}. To continue a command, end the"
                " previous line with a backslash (\\\\ in a double-quoted TOML string)."
            )
        if syntax := _shell_syntax(word):
            return (
                f"{not_a_shell}, so {syntax} would be passed literally. To use shell syntax,"
                f" {wrap}. Otherwise, put the argument in single quotes."
            )
    return ""


def _shell_syntax(word: _Word) -> str:
    """Return a part of a word that a shell would interpret, or "" if it is all plain text."""
    if match := _EXPANSION.search(word.unquoted) or _UNQUOTED_SYNTAX.search(word.unquoted):
        return match[0].replace(_QUOTED, "...")
    return word.expansion


def _words(line: str) -> list[_Word]:
    words = [_Word()]
    position = 0
    while position < len(line):
        part = _PART.match(line, position)
        if not part:
            is_escape = line[position] == "\\"
            raise ValueError("ends with a backslash" if is_escape else "has an unclosed quote")
        position = part.end()

        if part["space"]:
            is_still_at_start = words[-1].starts_line and not words[-1].unquoted
            words.append(_Word(starts_line="\n" in part["space"] or is_still_at_start))
        elif part[0] != _CONTINUATION:
            words[-1] = _extended(words[-1], part)
    return [word for word in words if word.unquoted]


def _extended(word: _Word, part: re.Match[str]) -> _Word:
    """Return a word with one more match of _PART at its end."""
    if plain := part["plain"]:
        return word._replace(text=word.text + plain, unquoted=word.unquoted + plain)
    if part["double"] is None:
        return word.with_quoted(part["escaped"] or part["single"])

    text = _ESCAPE_IN_DOUBLE_QUOTES.sub(_escaped_character, part["double"])
    unescaped = _ESCAPE_IN_DOUBLE_QUOTES.sub(_masked_character, part["double"])
    if not word.expansion and (expansion := _EXPANSION.search(unescaped)):
        word = word._replace(expansion=expansion[0])
    return word.with_quoted(text)


def _escaped_character(escape: re.Match[str]) -> str:
    return "" if escape[0] == _CONTINUATION else escape[1]


def _masked_character(escape: re.Match[str]) -> str:
    return "" if escape[0] == _CONTINUATION else _QUOTED
