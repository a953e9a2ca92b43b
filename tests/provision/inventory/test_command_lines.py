"""A command line means what it would in a shell, or it is refused."""

import subprocess
from random import Random

import pytest

from provision.inventory.command_lines import shell_problem, split
from provision.inventory.inventory_file import load, reject_shell_syntax
from tests.support.netns import CHECKOUT

ACCEPTED = {
    r"""sh -c "echo \$LEVEL > \"a\b\"" """: ["sh", "-c", r'echo $LEVEL > "a\b"'],
    r"find . -name '*.log' -exec rm {} \;": [
        "find",
        ".",
        "-name",
        "*.log",
        "-exec",
        "rm",
        "{}",
        ";",
    ],
    "a \\\n  b\\\nc \"d\\\ne\" 'f\\\ng' ''": ["a", "bc", "de", "f\\\ng", ""],
    "\nnode --a 1\n  --b 2\n": ["node", "--a", "1", "--b", "2"],
    "[ -e a#b~ ]": ["[", "-e", "a#b~", "]"],
    'env A=1 grep x$ "y$"': ["env", "A=1", "grep", "x$", "y$"],
    "node {all:{host}=http://{address}:1,x}": ["node", "{all:{host}=http://{address}:1,x}"],
}
#: Each line, and what the error must mention.
REFUSED = {
    "redis-cli flushall; redis-cli save": ";",
    "redis-cli flushall\nredis-cli save": "line that starts with 'redis-cli'",
    "a\n \\\n b": "line that starts with 'b'",
    "node # the server": "#",
    "rm *.log": "*",
    "rm log.[0-9]": "[0-9]",
    "rm log.{1,2}": "{1,2}",
    "node >out": ">",
    "make&&node": "&&",
    "node --level=$ANY": "$ANY",
    'node "${ANY}"': "${ANY}",
    "node $'\\n'": "$",
    'node "`date`"': "`",
    "node ~/data": "~",
    "LEVEL=1 node": "LEVEL=",
    "cd data": "`cd`",
    "! false": "`!`",
}
#: What random lines are made of. None of it can name a real program or an absolute path.
PIECES = [
    *"aab   ''\"\"\\\\$\n\t\r#*?[]~={},;&|<>()`!é",
    *("\\\n", "$a", "${a}", "\\$", "' '", '"a"', "{a,b}", "[ab]", "{1..2}"),
]


@pytest.mark.parametrize("line", ACCEPTED)
def test_a_plain_command_is_split_into_its_arguments(line):
    assert not shell_problem("inject", line)
    assert list(split(line)) == ACCEPTED[line]


@pytest.mark.parametrize("line", REFUSED)
def test_the_error_names_the_shell_syntax(line):
    assert REFUSED[line] in shell_problem("inject", line)


def is_accepted(line):
    try:
        return not shell_problem("inject", line)
    except ValueError:
        return False


@pytest.mark.parametrize("shell", ["/bin/sh", "bash"])
def test_a_shell_finds_the_same_arguments_in_every_accepted_line(shell, tmp_path):
    rng = Random(1)
    lines = ["show " + "".join(rng.choices(PIECES, k=rng.randint(1, 9))) for _ in range(20_000)]
    accepted = list(filter(is_accepted, lines))
    assert len(accepted) > 2000

    for name in ("a", "b", "ab"):  # for wildcards to match
        (tmp_path / name).touch()
    show = r"""show() { printf '%s\0' show "$@"; printf '\1'; }; a=value"""
    script = "\n\n".join([show, *accepted, ""]).encode()
    done = subprocess.run([shell], input=script, cwd=tmp_path, capture_output=True, check=True)
    assert not done.stderr

    *outputs, _ = done.stdout.decode().split("\0\1")
    for line, output in zip(accepted, outputs, strict=True):
        assert list(split(line)) == output.split("\0"), line


def test_the_examples_are_accepted():
    paths = [
        path for path in CHECKOUT.glob("examples/**/*.toml") if "[[programs]]" in path.read_text()
    ]
    assert paths
    for path in paths:
        reject_shell_syntax(load(path))
