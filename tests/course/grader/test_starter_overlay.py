"""Completing a submission that has only the edited files, and leaving any other alone."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from faultline.course.grader.starter_overlay import lay_over_starter
from faultline.course.grader.submissions import Submission, digest_of, find
from tests.course.grader.planted import REFERENCE

LAB_5_REFERENCE = REFERENCE.parent / "lab5/reference"
#: What the starter supplies for labs 1 to 4 besides the files that a student may edit.
UNEDITED = {"base.py", "checkpoint.py", "config.json", "config.py"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A student's directory, which is empty at first."""
    (tmp_path / "ada").mkdir()
    return tmp_path / "ada"


def complete(folder: Path, *, lab: int = 2, keep_client: bool = False) -> Submission:
    scratch = folder.with_name("scratch")
    scratch.mkdir(exist_ok=True)
    output = folder / "grades"
    (submission,) = find(str(folder), scratch, output)
    return lay_over_starter(submission, scratch, output, lab=lab, keep_client=keep_client)


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.parametrize(
    ("source", "edited", "lab", "added"),
    [
        (REFERENCE, ["mrds.py", "mylib.lua"], 4, {*UNEDITED, "worker.py"}),
        (REFERENCE, ["mrds.py", "mylib.lua", "worker.py"], 0, UNEDITED),
        (REFERENCE, ["worker.py"], 2, {*UNEDITED, "mrds.py", "mylib.lua"}),
        (LAB_5_REFERENCE, ["mrds.py"], 5, {"base.py", "stream.py", "worker.py"}),
        (LAB_5_REFERENCE, ["mrds.py"], 0, {"base.py", "stream.py", "worker.py"}),
        (LAB_5_REFERENCE, ["worker.py"], 5, {"base.py", "stream.py", "mrds.py"}),
    ],
)
def test_the_edited_files_are_laid_over_their_labs_starter(
    folder: Path, source: Path, edited: list[str], lab: int, added: set[str]
) -> None:
    for name in edited:
        shutil.copy(source / name, folder)
    original_digest = digest_of(folder, folder / "grades")

    submission = complete(folder, lab=lab)

    assert set(submission.starter_files) == added
    assert {path.name for path in submission.folder.iterdir()} == {*edited, *added}
    for name in edited:
        assert (submission.folder / name).read_bytes() == (source / name).read_bytes()
    assert digest_of(folder, folder / "grades") == original_digest


@pytest.mark.parametrize(
    "files",
    [
        pytest.param({"worker.py": "import mrds", "mrds.py": "# checkpoint"}, id="self-contained"),
        pytest.param({"Worker.py": "import base", "MRDS.py": "", "Base.py": ""}, id="uppercase"),
        pytest.param(
            {"worker.py": "", "mrds.py": "try: import config\nexcept ImportError: pass"},
            id="optional-import",
        ),
        pytest.param({"worker.py": "import base", "mrds.py": "", "lib/base.py": ""}, id="sys-path"),
        pytest.param({"worker.py": "", "mrds.py": "", "old.py": "import config"}, id="unused-file"),
        pytest.param({"worker.py": "import base", "myrds.py": "", "constants.py": ""}, id="older"),
        pytest.param({"worker.py": "import base, constants"}, id="older-and-partial"),
        pytest.param({"worker.py": "", "mrds/__init__.py": ""}, id="package"),
        pytest.param({"worker.py": "def", "mrds.py": "\0"}, id="syntax-errors"),
    ],
)
def test_nothing_is_added_to_a_complete_or_older_solution(
    folder: Path, files: dict[str, str]
) -> None:
    write(folder, files)

    assert complete(folder) == Submission("ada", folder, digest_of(folder, folder / "grades"))


def test_a_students_own_client_decides_which_modules_are_needed(folder: Path) -> None:
    write(folder, {"client.py": "import worker", "worker.py": ""})

    assert not complete(folder, keep_client=True).starter_files


def test_an_older_solution_without_a_worker_is_not_graded(folder: Path) -> None:
    write(folder, {"mrds.py": "from constants import IN"})

    assert complete(folder).reason.startswith("worker.py is missing")


def test_a_students_constants_do_not_imply_the_older_layout(folder: Path) -> None:
    write(folder, {"mrds.py": "import config, constants", "constants.py": "LEASE = 2"})

    assert "config.json" in complete(folder).starter_files


def test_an_edited_module_of_the_starter_rules_out_the_older_layout(folder: Path) -> None:
    write(folder, {"mrds.py": "import stream, constants", "stream.py": "", "constants.py": ""})

    assert complete(folder, lab=5).starter_files == ("base.py", "worker.py")


def test_the_starter_does_not_supply_files_that_the_code_never_uses(folder: Path) -> None:
    write(folder, {"mrds.py": "import config", "commit.lua": ""})

    assert complete(folder).starter_files == ("base.py", "config.json", "config.py", "worker.py")
    assert "client.py" in complete(folder, keep_client=True).starter_files


def test_writing_the_grades_does_not_make_a_submission_look_modified(folder: Path) -> None:
    write(folder, {"mrds.py": ""})
    digest = complete(folder).digest

    write(folder, {"grades/runs.jsonl": ""})

    assert complete(folder).digest == digest


def test_a_link_is_copied_without_being_followed(folder: Path, tmp_path: Path) -> None:
    write(folder, {"mrds.py": ""})
    (folder / "base.py").symlink_to(tmp_path / "outside.py")

    assert (complete(folder).folder / "base.py").is_symlink()
    assert not (tmp_path / "outside.py").exists()
