"""The expected counts for the files that `fab grade --data` names."""

from faultline.course.grader.input_data import Data


def test_a_pattern_with_alternatives_includes_each_file_once(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "book.txt").write_text(name)

    data = Data(f"{tmp_path}/{{old,new,n*}}/book.txt", copies=tmp_path / "copies")

    assert list(data.expected.values()) == [{"old": 1}, {"new": 1}]
    assert {path.name for path in data.folder.glob(data.pattern)} == data.expected.keys()
