"""The options of a map-reduce job, in the form that hosts store (wc/jobs/tasks.py)."""

from __future__ import annotations

import os
import tokenize
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from faultline.control.cluster import Answer
from faultline.control.jobs import input_patterns, job_names
from faultline.control.jobs.job_start import NAME, require_good_name
from faultline.control.mapreduce.hosts import has_output_here
from provision.connect.factory import abilities
from provision.exit_codes import UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Typed, count, duration, one_of

READER = one_of("lines", "numbered-lines", "file", "chunk")
SECONDS = duration(0.1)
#: Default timeout of a task in seconds.
TASK_SECONDS = 600.0


@dataclass(frozen=True)
class Request:
    """The options of a map-reduce job.

    ``is_new``: the name was made for this job, so no other job has it. ``maps``: the approximate
    number of map tasks, 0 for one that suits the workers. ``speculate``: whether slow tasks are
    copied.
    """

    name: str
    is_new: bool
    input: str
    maps: int
    speculate: bool
    tasks: Answer

    @property
    def output(self) -> str:
        return str(self.tasks["output"])


def request(inventory: Inventory, name: Typed, **typed: Any) -> Request:
    """Check the options of `fab map-reduce --engine cluster`. Raises UsageError."""
    if not inventory.job.shared_files:
        raise UsageError(
            "--engine cluster: its hosts share no files, through which map and reduce tasks "
            "exchange data; use another --engine"
        )
    app = Path(typed["app"])
    try:
        with tokenize.open(app) as file:
            source = file.read()
    except OSError as error:
        raise UsageError(f"--app {app}: {error.strerror}") from None
    except (SyntaxError, UnicodeDecodeError) as error:
        raise UsageError(f"--app {app}: {error}; save it as UTF-8") from None
    job_name = name or job_names.automatic("map-reduce")
    require_good_name(job_name)
    if not NAME.fullmatch(f"{job_name}-map"):
        raise UsageError(f"--name {name}: use at most 60 letters; its map tasks are job NAME-map")
    output = typed["output"]
    if has_output_here(inventory, output):
        output = os.path.abspath(os.path.expanduser(output))
    elif "://" not in output and not os.path.isabs(output):
        raise UsageError(f"--output {output}: give an absolute path, that all hosts share")
    tasks = {
        "kind": "map",
        "app": str(app),
        "source": source,
        "arguments": dict(argument.partition("=")[::2] for argument in typed["arg"] or ()),
        "reader": READER.option("--reader", typed["reader"]) if typed["reader"] else "",
        "reduces": count(1, 9999).option("--reduces", typed["reduces"] or "1"),
        "folder": _folder(inventory, typed["folder"], output, job_name),
        "output": output,
        "most_bad": count().option("--skip-bad-records", typed["skip_bad_records"] or "0"),
        "seconds": TASK_SECONDS
        if typed["task_timeout"] is None
        else SECONDS.option("--task-timeout", typed["task_timeout"]),
    }
    maps = count(1, 100_000).option("--maps", typed["maps"]) if typed["maps"] else 0
    speculate = not typed["no_speculation"]
    return Request(
        job_name, not name, input_patterns.joined(typed["input"]), maps, speculate, tasks
    )


def _folder(inventory: Inventory, typed: Typed, output: str, name: str) -> str:
    """Return the folder for intermediate files, which all workers can write. Raises UsageError."""
    if typed:
        return f"{os.path.abspath(typed)}/.{name}"
    if abilities(inventory).is_local:
        return f"{inventory.folder(inventory.hosts[0])}/jobs/.{name}"
    if "://" in output:
        raise UsageError(
            "--folder is missing: name a folder that all hosts share, for intermediate files"
        )
    return f"{os.path.dirname(output)}/.{name}"
