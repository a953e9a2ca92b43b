"""`verify` finds the same files as planning, and tells missed files from those that came later."""

import os
import time
from itertools import product

import pytest

from faultline.cluster.counts import uncounted_files
from faultline_common.files.user_paths import escape
from wc.inputs.expand import InputError, expand
from wc.jobs.job_options import Reading
from wc.verify import uncounted


def create(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("tea")


def test_the_patterns_match_the_same_files_as_in_planning(tmp_path):
    directories = ["", "a/", "a/b/", ".hidden/", "[x]/", "a/_temporary/0/"]
    create(tmp_path, *map("".join, product(directories, ["f.txt", ".g", "f[1].txt", "f1.txt"])))
    (tmp_path / "link").symlink_to("a")
    (tmp_path / "a/loop").symlink_to("..")
    (tmp_path / "a/same.txt").symlink_to("f.txt")
    parents = ["", "*/", "**/", "a/", ".*/", "[[]x]/", "[^a]*/", "link/", "_temporary/"]
    names = ["*", "**", "?.txt", ".*", "f.txt", "f[1].txt", "f[[]1].txt", "[!f]*"]
    future = time.time() + 3600
    for parts in product(parents, parents, names):
        pattern = f"{escape(str(tmp_path))}/{''.join(parts)}"
        try:
            paths = [file.path for file in expand(pattern, Reading())]
        except InputError:
            paths = []
        assert uncounted.find(pattern, paths, future) == {}, pattern
        if pattern not in paths:
            assert uncounted.find(pattern, [], future).keys() >= {*paths}, pattern


@pytest.mark.parametrize("scheme", ["", "file://"])
def test_a_file_is_only_missed_if_it_was_in_place_when_planning_began(tmp_path, scheme):
    create(
        tmp_path, "in/a/counted", "in/a/missed", "in/b/missed", "file", "moved/old", "linked/old"
    )
    time.sleep(2 * uncounted.TICK)
    listed, root = time.time(), tmp_path / "in"
    create(root, "a/new", "a/backdated")
    os.utime(root / "a/backdated", (0, 0))
    (tmp_path / "file").rename(root / "a/renamed")
    (tmp_path / "moved").rename(root / "moved")
    (root / "link").symlink_to(tmp_path / "linked")

    found = uncounted.find(f"{scheme}{root}/*/*", [f"{scheme}{root}/a/counted"], listed)

    assert {os.path.relpath(path, root): kind for path, kind in found.items()} == {
        **dict.fromkeys(["a/missed", "b/missed"], "missed"),
        **dict.fromkeys(["a/new", "a/backdated", "a/renamed", "moved/old", "link/old"], "later"),
    }


@pytest.mark.parametrize(
    ("files", "verdict"),
    [
        ({"a": "later"}, "valid"),
        ({"a": "later", "b": "unclear"}, "unknown"),
        ({"b": "unclear", "c": "missed"}, "invalid"),
    ],
)
def test_the_verdict_is_only_valid_if_every_uncounted_file_came_later(files, verdict):
    assert uncounted_files.judge(uncounted_files.grouped(files)).verdict == verdict
