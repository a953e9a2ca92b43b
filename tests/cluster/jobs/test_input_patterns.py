"""Turning the values of --input into the globs that are stored in a job's specification."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from faultline.cluster.jobs.options.input_patterns import is_same, joined, of_inventory
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.inventory_file import load
from wc.inputs.expand import expand_all
from wc.jobs.job_options import Reading


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        (["/a/*.txt"], "/a/*.txt"),
        (["/a/{x,y}/*.{txt,md}"], "/a/x/*.txt\n/a/x/*.md\n/a/y/*.txt\n/a/y/*.md"),
        (["/a/{x,{y,z}}"], "/a/x\n/a/y\n/a/z"),
        (["/a/x{,s}.txt"], "/a/x.txt\n/a/xs.txt"),
        (["/a", "/b", "/a"], "/a\n/b"),
        (["/a/{x}/[{]y,z}"], "/a/{x}/[{]y,z}"),
        (["/a/[{]{y,z}"], "/a/[{]y\n/a/[{]z"),
        (["/a\\/${x,y}"], "/a\\/$x\n/a\\/$y"),
        (["/a/{09..10}"], "/a/09\n/a/10"),
        ([], ""),
    ],
)
def test_braces_are_expanded_and_duplicates_removed(typed: list[str], expected: str) -> None:
    assert joined(typed) == expected


@pytest.mark.parametrize("name", ["lab[2]", "lab{2,3}", "lab?"])
def test_wildcards_are_literal_in_the_name_of_the_working_or_home_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    # `here` is both the working directory and the home directory. If its name were treated as a
    # glob, it would match lab2.
    here = tmp_path / name
    for path in (
        "lab2/a1",
        "far/a1",
        "far/in/b",
        *(f"{name}/{n}" for n in ("a1", "a[1]", "{a,b}")),
    ):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("x")
    (here / "link").symlink_to("../far/in")
    monkeypatch.chdir(here)
    monkeypatch.setenv("HOME", str(here))
    (here / "i.toml").write_text('[cluster]\nname = "lab"\n[job]\ninput = "{a?,a1}"')
    # Globs match what a shell would match, and the exact name of a file always matches that file.
    for typed, expected in [
        *((glob, here / "a1") for glob in ("a?", "~/a?", "{a1,~/a1}", "file://a?")),
        *((glob, tmp_path / "far/a1") for glob in ("link/../a?", "l*/../a1", "../far/in/../a1")),
        *((glob, here / glob) for glob in ("a[1]", "{a,b}")),
        (of_inventory(load("i.toml"))[0], here / "a1"),
    ]:
        [file] = expand_all(joined([typed]).split("\n"), Reading())
        assert expected.samefile(file.path.removeprefix("file://")), typed
    # An unescaped path counts as the same input as the escaped one, unless it is a glob that would
    # match files in lab2.
    assert is_same(f"{here}/a[1]", joined(["a[1]"]))
    assert name == "lab{2,3}" or not is_same(f"{here}/a?", joined(["a?"]))


@pytest.mark.parametrize("typed", ["", "/a\n/b"])
def test_a_glob_is_refused_if_it_is_empty_or_contains_a_newline(typed: str) -> None:
    with pytest.raises(UsageError, match="--input"):
        joined([typed])


@pytest.mark.parametrize(
    "braces", ["{0,1,2,3,4,5,6,7,8,9}" * 8, "{1..999999999999}"], ids=["many", "range"]
)
def test_the_number_of_alternatives_in_braces_is_limited(braces: str) -> None:
    with pytest.raises(UsageError, match="more than 100,000 alternatives"):
        joined([f"/a/{braces}"])


def test_braces_nested_beyond_the_recursion_limit_are_refused() -> None:
    depth = sys.getrecursionlimit()
    with pytest.raises(UsageError, match="nests them too deeply"):
        joined(["/a/" + "{a," * depth + "b" + "}" * depth])
