"""Finding submissions in the folders and archives that instructors download."""

from __future__ import annotations

import io
import re
import tarfile
import zipfile
from pathlib import Path

import pytest

from faultline.course.grader import submissions
from faultline.course.grader.submissions import Submission, find
from faultline.course.grader.unpacking import CannotUnpack, unpack

FILES = {"worker.py": "pass", "mylib.lua": "--"}


def write(folder: Path, files: dict[str, str] = FILES) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def pack(path: Path, files: dict[str, str | bytes]) -> bytes:
    """Write a .zip file, and return its bytes."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(path, "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return path.read_bytes()


def find_by_name(folder: Path, scratch: Path) -> dict[str, Submission]:
    scratch.mkdir(exist_ok=True)
    return {item.name: item for item in find(str(folder), scratch, folder / "grades")}


def test_every_submission_is_found_or_rejected_with_a_reason(tmp_path: Path) -> None:
    folder = tmp_path / "given"
    # These submissions are valid, although their layouts differ.
    write(folder / "plain")
    write(folder / "deeper/labs/lab2")
    write(folder / "Case", {"Worker.py": "pass", "Client.py": "pass"})
    pack(folder / "2020CSZ2445_Ada.zip", {f"x/{name}": text for name, text in FILES.items()})
    pack(folder / "Ben_12345_assignsubmission_file_/x.ZIP", {"a\\worker.py": "pass"})
    pack(folder / "both.zip", FILES)
    write(folder / "both")
    with tarfile.open(folder / "tar.tar.gz", "w:gz") as archive:
        for name, text in FILES.items():
            member = tarfile.TarInfo(f"./{name}")
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
    # These entries are either ambiguous or not submissions at all.
    write(folder / "two/old")
    write(folder / "two/new", {"worker.py": "other"})
    write(folder / "hidden/old")
    write(folder / "hidden", {"new.7z": ""})
    write(folder, {"report.pdf": "", "damaged.zip": "PK", ".DS_Store": "", "grades/runs.jsonl": ""})
    write(folder / "mac", {"__MACOSX/worker.py": "", ".git/worker.py": ""})
    students = find_by_name(folder, tmp_path / "scratch")

    graded = {name: item for name, item in students.items() if not item.reason}
    assert set(graded) == {
        "plain", "deeper", "Case", "2020CSZ2445_Ada", "Ben_12345_assignsubmission_file_", "both",
        "tar",
    }  # fmt: skip
    workers = [path for item in graded.values() for path in item.folder.glob("[Ww]orker.py")]
    assert [path.read_text() for path in workers] == ["pass"] * len(graded)
    assert graded["plain"].digest == graded["tar"].digest == graded["both"].digest
    reasons = {
        "two": "worker.py in 2 directories.*two/new, two/old",
        "hidden": r"Cannot unpack hidden/new.7z.*\.zip",
        "report": "worker.py is missing.* only report.pdf",
        "damaged": "Cannot unpack damaged.zip: File is not a zip file",
        "mac": "empty",
    }
    assert students.keys() - graded.keys() == reasons.keys()
    for name, pattern in reasons.items():
        assert re.search(pattern, students[name].reason)


def test_an_archive_can_hold_one_submission_or_a_whole_class(tmp_path: Path) -> None:
    ada = pack(tmp_path / "ada.zip", FILES)
    pack(tmp_path / "all.zip", {"2026/ada_file_/x.zip": ada, "2026/ben_file_/worker.py": "pass"})
    pack(tmp_path / "deep.zip", {"deep/lab2/worker.py": "pass"})
    for name, names in (
        ("ada.zip", {"ada"}), ("all.zip", {"ada_file_", "ben_file_"}), ("deep.zip", {"deep"})
    ):  # fmt: skip
        assert set(find_by_name(tmp_path / name, tmp_path / "scratch")) == names


def test_a_folder_of_python_files_is_one_submission_even_if_worker_py_is_missing(
    tmp_path: Path,
) -> None:
    files = {"client.py": "pass", "main.py": "pass"}
    write(tmp_path / "ada", files)
    pack(tmp_path / "ada.zip", files)
    for name in ("ada", "ada.zip"):
        (ada,) = find_by_name(tmp_path / name, tmp_path / "scratch").values()
        assert ada.name == "ada"
        assert re.match(f"worker.py is missing.* only {name}/client.py, {name}/main.py", ada.reason)


def test_a_folder_with_loose_files_and_no_solution_is_not_a_class(tmp_path: Path) -> None:
    write(tmp_path / "ada", {"one.txt": "", "count.py": "", "results/part-0": ""})

    (ada,) = find_by_name(tmp_path / "ada", tmp_path / "scratch").values()

    assert ada.reason.startswith("worker.py is missing")


def test_the_metadata_of_a_gradescope_export_is_not_a_student(tmp_path: Path) -> None:
    export = {
        "assignment_7_export/submission_metadata.yml": "submission_1: {}",
        "assignment_7_export/submission_1/worker.py": "pass",
        "assignment_7_export/submission_2/mrds.py": "pass",
    }
    pack(tmp_path / "export.zip", {**export})
    write(tmp_path, export)

    for name in ("export.zip", "assignment_7_export"):
        students = find_by_name(tmp_path / name, tmp_path / "scratch")
        reasons = {name: submission.reason for name, submission in students.items()}
        assert reasons == {"submission_1": "", "submission_2": ""}


@pytest.mark.parametrize(
    ("files", "chosen"),
    [
        (["mrds.py", "backup/mrds.py"], "."),
        (["lab/mrds.py", "report.pdf"], "lab"),
        (["lab/worker.py", "backup/mrds.py"], "lab"),
    ],
)
def test_mrds_py_marks_a_submission_unless_there_is_a_worker(
    tmp_path: Path, files: list[str], chosen: str
) -> None:
    write(tmp_path / "class/ada", dict.fromkeys(files, "pass"))

    students = find_by_name(tmp_path / "class", tmp_path / "scratch")

    assert students["ada"].folder == tmp_path / "class/ada" / chosen


def test_an_archive_cannot_escape_its_folder_or_exceed_the_size_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inside = tmp_path / "a/b"
    pack(tmp_path / "x.zip", {"../../out": "1", "/out": "2", "big": "0" * 100_000})
    with pytest.raises(CannotUnpack, match=r"more than 50\.0 kB"):
        unpack(tmp_path / "x.zip", inside, 50_000)
    assert [path.name for path in tmp_path.rglob("out")] == ["out"]
    assert (inside / "out").read_text() == "2"
    # A nested archive shares one size limit with the archive that contains it.
    pack(tmp_path / "given/ada/y.zip", {"x.zip": (tmp_path / "x.zip").read_bytes(), "y": "0" * 10})
    monkeypatch.setattr(submissions, "STUDENT_BYTES", 150_000)
    assert "Cannot unpack" in find_by_name(tmp_path / "given", tmp_path / "scratch")["ada"].reason


def test_a_windows_zip_may_list_its_directories(tmp_path: Path) -> None:
    pack(tmp_path / "ada.zip", {"labs\\": "", "labs\\2\\mrds.py": "pass"})

    (ada,) = find_by_name(tmp_path / "ada.zip", tmp_path / "scratch").values()

    assert (ada.folder / "mrds.py").read_text() == "pass"


def test_generated_files_neither_change_a_submission_nor_count_toward_its_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submissions, "STUDENT_BYTES", 50_000)
    generated = {".venv/lib/pandas.so": "0" * 100_000, "__MACOSX/._worker.py": "", "._a.lua": ""}
    pack(tmp_path / "class/ada.zip", {**FILES, **generated})
    write(tmp_path / "class/ben", {**FILES, ".git/index": "", ".faultline/state.json": ""})
    write(tmp_path / "class/eve")

    students = find_by_name(tmp_path / "class", tmp_path / "scratch")

    assert students["ada"].digest == students["ben"].digest == students["eve"].digest


def test_an_edited_file_is_not_passed_over_for_a_copy_of_the_starter(tmp_path: Path) -> None:
    starter = {"starter/worker.py": "", "starter/mrds.py": "# TODO"}
    write(tmp_path / "class/ada", {"mrds.py": "# solved", **starter})
    write(tmp_path / "class/ben", {"MRDS.py": "# TODO", **starter})

    students = find_by_name(tmp_path / "class", tmp_path / "scratch")

    assert "different solutions in ada and ada/starter" in students["ada"].reason
    assert students["ben"].folder.name == "starter"
