"""The compared systems, as processes: their requirements, and how to run and time one.

For all systems alike, the time is that of the whole process from start to end, with the
interpreter's start and imports.
"""

from __future__ import annotations

import importlib.util
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from bench.harness import folder, processor_seconds
from bench.memory import Peak, sample, tree
from bench.suite.corpora import Corpus

PEERS = Path(__file__).parents[1] / "peers"
INSTALL = "pip install '.[bench]'"
LIMIT_SECONDS = 900.0
#: The maximum length of an error in a table, in characters.
SHOWN = 160


@dataclass(frozen=True)
class Peer:
    """A system to compare with. ``script`` is in bench/peers; it needs ``module`` and
    ``program``."""

    title: str
    script: str
    module: str = ""
    program: str = ""

    def missing(self) -> str:
        """Return the missing requirement; "" if there is none."""
        if self.module and importlib.util.find_spec(self.module) is None:
            return self.module
        return self.program if self.program and shutil.which(self.program) is None else ""


#: The systems by their names in --peers.
ALL = {
    "labs": Peer("labs' way: ZINCRBY per word", "labs_redis", program="redis-server"),
    "counter": Peer("multiprocessing + Counter", "pool_counter"),
    "kernel": Peer("multiprocessing + kernel", "pool_kernel", "wc.counts._kernel"),
    "duckdb": Peer("DuckDB", "duckdb_words", "duckdb"),
    "polars": Peer("polars", "polars_words", "polars"),
    "dask": Peer("Dask bag", "dask_words", "dask"),
    "spark": Peer("PySpark", "spark_words", "pyspark", "java"),
}
PLAIN = Peer("plain script, one process", "plain_script")


@dataclass
class RunResult:
    """One run. ``memory`` is the peak of all processes, in bytes; ``error`` is why it failed.

    ``redis`` has the bytes that the Redis servers kept afterwards, ``disk`` those in the hosts'
    folders; 0 if not measured. ``more`` has other measured seconds, by name. ``size`` is the number
    of counted bytes, 0 for exactly the corpus.
    """

    seconds: float = 0.0
    answer: dict[str, Any] = field(default_factory=dict)
    memory: int = 0
    redis: int = 0
    disk: int = 0
    processor_seconds: float = 0.0
    size: int = 0
    error: str = ""
    more: dict[str, float] = field(default_factory=dict)


def choose(names: list[str]) -> tuple[dict[str, Peer], list[str]]:
    """Return the peers of these names that can run, and a line for each that cannot."""
    available, lines = {}, []
    for name in names:
        missing = ALL[name].missing()
        if not missing:
            available[name] = ALL[name]
        elif missing == "wc.counts._kernel":
            lines.append(f"{name}: not built: .venv/bin/python -m provision.build.extension")
        elif missing == ALL[name].module:
            lines.append(f"{name}: {missing} is missing: {INSTALL}")
        else:
            lines.append(f"{name}: the program {missing} is missing: install it")
    return available, lines


def run(peer: Peer, corpus: Corpus, workers: int = 2, *, memory: bool = False) -> RunResult:
    """Run a peer on a corpus. A failure is stored in the result, so that others continue."""
    command = [sys.executable, str(PEERS / f"{peer.script}.py"), "--workers", str(workers)]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    result, out = whole([*command, f"@{corpus.listing}"], memory=memory, env=environment)
    if not result.error:
        result.answer = json.loads(out.splitlines()[-1])
    return result


def map_reduce(system: str, app: str, corpus: Corpus) -> RunResult:
    """Run an app by bench/peers/map_reduce.py, on one of its systems."""
    program = str(PEERS / "map_reduce.py")
    return _write([sys.executable, program, system, "--app", app, f"@{corpus.listing}"])


def gnu_sort(corpus: Corpus, memory: int) -> RunResult:
    """Sort all lines by their bytes, with this many bytes of memory."""
    sort = ["env", "LC_ALL=C", "sort", "--parallel", "2", "-S", f"{memory}b", "-T", "/var/tmp"]
    return _write([*sort, *map(str, corpus.paths())])


def _write(command: list[str]) -> RunResult:
    """Run a command that writes lines to the file named by --output."""
    with folder() as made:
        result, _ = whole([*command, "--output", str(made / "part-0")])
        result.answer = {} if result.error else lines_digest(made)
    return result


def lines_digest(output: Path) -> dict[str, Any]:
    """Return a hash of all lines in the folder's files part-*, in any order."""
    script = f"sort -S 1G --parallel 2 -T {output} {output}/part-* | sha256sum"
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", script],
        env={**os.environ, "LC_ALL": "C"},
        capture_output=True,
        text=True,
        check=True,
    )
    return {"lines": done.stdout.split()[0]}


def whole(
    command: list[str],
    *,
    memory: bool = False,
    beside: Callable[[], list[psutil.Process]] = list,
    **options: Any,
) -> tuple[RunResult, str]:
    """Run a command with these options of Popen; return its result and its standard output.

    ``memory`` measures the command's processes, and those that ``beside`` returns, which serve it.
    """
    began, used = time.perf_counter(), processor_seconds()
    process = subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        **options,
    )
    peak = Peak()
    try:
        if memory:
            with sample(lambda: tree(process.pid) + beside()) as peak:
                out, err = process.communicate(timeout=LIMIT_SECONDS)
        else:
            out, err = process.communicate(timeout=LIMIT_SECONDS)
    except subprocess.TimeoutExpired:
        out, err = "", f"not done after {LIMIT_SECONDS:g} s"
    finally:
        seconds = time.perf_counter() - began
        _end(process)
    if process.returncode != 0:
        return RunResult(seconds, error=" ".join(err.split())[-SHOWN:] or "no answer"), out
    return RunResult(seconds, memory=peak.size, processor_seconds=processor_seconds() - used), out


def _end(process: subprocess.Popen[str]) -> None:
    """Kill the peer and its descendants, also those in other sessions; then its own session."""
    for descendant in tree(process.pid):
        with suppress(psutil.NoSuchProcess):
            descendant.kill()
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
