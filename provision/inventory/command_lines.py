"""Parse the command lines of user programs and expand their {placeholders}."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

#: The placeholders available in addition to host names. `${...}` is left untouched.
VALUES = ("host", "address", "number", "data")
_VALUE = re.compile(r"(?<!\$)\{([\w-]+)\}")
#: A placeholder that expands to one item per host.
_LIST = re.compile(r"\{(all|peers):((?:[^{}]|\{[\w-]+\})*)\}")
_QUOTED = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\.""", re.DOTALL)
#: Shell operators and redirections. Lookalikes such as Redis's `>password` are normal arguments.
_SHELL = re.compile(r"(?<!\S)(?:[|&;<>]+|\d>>?|[\d&]?>>?[&/]\S+|>>?\S+\.(?:log|out|txt))(?!\S)")
_VARIABLE = re.compile(r"\$\{?(\w+)\}?")
_ASSIGNMENT = re.compile(r"\s*([A-Za-z_]\w*=)")


def split(line: str) -> tuple[str, ...]:
    """Split a command line into arguments. Raises ValueError if a quote is unclosed.

    Newlines count as spaces, and a trailing backslash continues the line, as in a shell.
    """

    def joined(quoted: re.Match[str]) -> str:
        if quoted[0].startswith("'"):
            return quoted[0]
        return re.sub(r"\\\n|(\\.)", r"\1", quoted[0])

    return tuple(shlex.split(_QUOTED.sub(joined, line)))


def shell_word(line: str, variables: Collection[str]) -> str:
    """Look for unquoted shell syntax in `line`, such as `>` or `$HOME`.

    Return the matching text, or "" if there is none.
    """
    bare = _QUOTED.sub(lambda quoted: "" if quoted[0] == "\\\n" else "''", line)
    known = {*variables, "HOME", "HOSTNAME", "PATH", "PWD", "USER"}
    found = [match[0] for match in _VARIABLE.finditer(bare) if match[1] in known]
    found += _SHELL.findall(bare)
    found += [match[1]] if (match := _ASSIGNMENT.match(bare)) else []
    return found[0] if found else ""


def misspelt(text: str, hosts: Collection[str]) -> Iterator[str]:
    """Yield a hint for each placeholder that looks like a typo."""
    stems = {host.rstrip("0123456789") for host in hosts if host[-1].isdigit()}
    for name in _VALUE.findall(text):
        if name in VALUES or name in hosts:
            continue
        if name[-1].isdigit() and name.rstrip("0123456789") in stems:
            yield f"Unknown host {{{name}}}. Choose from {', '.join(hosts)}."
        elif "-" not in name and (close := get_close_matches(name, VALUES, n=1, cutoff=0.7)):
            yield f"Unknown placeholder {{{name}}}. Did you mean {{{close[0]}}}?"


def fill(
    text: str,
    host: str,
    addresses: Mapping[str, str],
    data: str,
    everyone: Mapping[str, str] | None = None,
) -> str:
    """Expand the placeholders in `text` for one host.

    `addresses` gives the address of each host that runs the program. `everyone` gives the address
    of every host in the cluster, and is used to expand {NAME}.

    {all:TEXT} expands TEXT once for each host that runs the program, and joins the results with
    commas. {peers:TEXT} does the same but skips the current host. In both placeholders, a bare port
    number is short for {address}:PORT.
    """

    def fill_for(name: str, part: str) -> str:
        number = str(list(addresses).index(name) + 1)
        own = zip(VALUES, (name, addresses[name], number, data), strict=True)
        values = {**(everyone or addresses), **dict(own)}
        return _VALUE.sub(lambda match: values.get(match[1], match[0]), part)

    def join(match: re.Match[str]) -> str:
        part = f"{{address}}:{match[2]}" if match[2].isdigit() else match[2]
        return ",".join(
            fill_for(name, part) for name in addresses if match[1] == "all" or name != host
        )

    return fill_for(host, _LIST.sub(join, text))
