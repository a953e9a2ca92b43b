"""Write human-readable intermediate files, named and formatted as in MIT's MapReduce lab.

mrtmp.F-M        The input text for map task M.
mrtmp.F-M-R      Map task M's output for reduce task R, one {"Key": ..., "Value": ...} per line.
mrtmp.F-res-R    The output of reduce task R, in the same format.
mrtmp.F          The complete output as `key: value` lines, sorted by key.
"""

from __future__ import annotations

import json
from itertools import chain
from pathlib import Path
from typing import Any

from faultline_common.files.redaction import without_secret
from wc.jobs.manifests.splits import FileSplit
from wc.mapreduce import sorted_runs
from wc.mapreduce.formats.output_directory import PART
from wc.mapreduce.formats.readers import ReadOptions, records
from wc.mapreduce.formats.rows import fields, parse
from wc.mapreduce.job import MapReduceJob, groups


def write_intermediate(job: MapReduceJob, folder: Path) -> None:
    """Write each map task's input and output to ``folder``. Raises OSError on failure."""
    _ = job.app  # It may define the classes of named tuples.
    for name, split in job.splits.items():
        path = folder / f"{_prefix(job)}-{name}"
        chunks = records(split, "chunk", encoding=job.encoding, options=ReadOptions("replace"))
        path.write_text("".join(text for _, text in chunks), "utf-8")
        for number in range(job.reduces):
            with path.with_name(f"{path.name}-{number}").open("w") as file:
                pairs = chain.from_iterable(sorted_runs.read(job.folder / name, number))
                for key, values in groups(pairs):
                    file.writelines(_json(key, value) for value in values)


def write_results(job: MapReduceJob, folder: Path) -> None:
    """Write the output of the reduce tasks to ``folder``. Raises OSError on failure."""
    rows = []
    for number in range(job.reduces):
        lines = (job.output / PART.format(number)).read_bytes().decode(errors="replace").split("\n")
        parsed = (parse(line) if job.app.escapes else line.split("\t") for line in lines[:-1])
        pairs = [(key, "\t".join(values)) for key, *values in parsed]
        text = "".join(_json(*pair) for pair in pairs)
        (folder / f"{_prefix(job)}-res-{number}").write_text(text)
        rows += [line.partition("\t")[::2] for line in lines[:-1]]
    text = "".join(f"{key}: {value}\n" for key, value in sorted(rows))
    (folder / _prefix(job)).write_text(text, "utf-8")


def _prefix(job: MapReduceJob) -> str:
    paths = (split.path for split in job.splits.values() if isinstance(split, FileSplit))
    names = {Path(without_secret(path)).name for path in paths}
    return f"mrtmp.{names.pop() if len(names) == 1 else Path(job.app_path).stem}"


def _json(key: Any, value: Any) -> str:
    return json.dumps({"Key": "\t".join(fields(key)), "Value": "\t".join(fields(value))}) + "\n"
