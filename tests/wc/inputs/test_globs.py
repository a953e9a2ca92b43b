"""Our glob matcher and directory walker agree with the standard library's glob module."""

import glob
from pathlib import Path

import pytest

from wc.inputs.globs import Walk, matcher

NAMES = ["a.txt", "b.txt", "ab.txt", ".hidden.txt", "x[1].txt", "b-1.csv", "b]c.txt", "aa.txt"]
FOLDERS = ["", "one", "one/two", "one/.secret", "three"]


@pytest.mark.parametrize(
    "pattern",
    ["*.txt", "?.txt", "[ab].txt", "[!a].txt", "[a-b]*", "**/*.txt", "**", "**/two/**", "one/*/*",
     "*/a.txt", "one/**/a.txt", "x[[]1].txt", "x[1].txt", "b[]]c.txt", ".*", "**/.*", "*.t?t"],
)  # fmt: skip
def test_a_pattern_matches_the_same_files_as_the_glob_module(tmp_path: Path, pattern: str) -> None:
    files = [tmp_path / folder / name for folder in FOLDERS for name in NAMES]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("")
    found = {p for p in glob.glob(f"{tmp_path}/{pattern}", recursive=True) if Path(p).is_file()}
    matches = matcher(f"{tmp_path}/{pattern}")
    matched = {str(file) for file in files if matches(str(file))}
    assert {path for path, _ in Walk(f"{tmp_path}/{pattern}") if Path(path).is_file()} == found
    # Unlike the glob module, the matcher also accepts a file's literal name, such as x[1].txt.
    literal = {str(tmp_path / pattern)} & {str(file) for file in files}
    assert matched == found | literal
