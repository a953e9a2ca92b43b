"""Publishing a job's output loses neither that output nor another job's."""

import os
import re
from pathlib import Path

import pytest

from tests.wc.mapreduce import project
from wc.mapreduce.formats.output_directory import publish


def test_the_output_is_kept_if_its_destination_disappears_during_the_job(tmp_path):
    results = tmp_path / "results"
    results.mkdir()
    (tmp_path / "scratch").mkdir()
    reduce = (
        "import shutil\n"
        "def reduce(key, values):\n"
        f"    shutil.rmtree({str(results)!r}, ignore_errors=True)\n"
        "    yield sum(values)\n"
    )
    message = project.run(
        tmp_path, project.MAP + reduce, "--folder", "scratch", output="results/out", code=2
    )

    rescued = Path(re.search(r"was saved in (.*)\.", message)[1])
    assert "".join(part.read_text() for part in rescued.glob("part-*")) == "a\t1\n"


@pytest.mark.parametrize("name", ["_SUCCESS", ".input.json"])
def test_nothing_is_uploaded_if_another_job_has_taken_the_destination(tmp_path, name):
    project.write(tmp_path, {"parts/part-00000": "a\t1\n", f"out/{name}": ""})
    with pytest.raises(FileExistsError, match="from a different job"):
        publish(tmp_path / "parts", f"file://{tmp_path}/out")
    assert os.listdir(tmp_path / "out") == [name]
