"""Run and time the systems that faultline is compared against.

Every system is timed from process start to exit, including interpreter startup and imports. To add
one, write a script that prints the same as bench/peers/plain_script.py, and list it in `ALL`.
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
from contextlib import nullcontext, suppress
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
    """A system to compare against.

    ``script`` is its entry point in bench/peers. ``module`` and ``program`` are the Python module
    and executable that it requires, if any. ``remedy`` says how to install the executable.
    """

    title: str
    script: str
    module: str = ""
    program: str = ""
    remedy: str = ""

    def missing(self) -> str:
        """Return the name of a missing requirement, or an empty string if there is none."""
        if self.module and importlib.util.find_spec(self.module) is None:
            return self.module
        return self.program if self.program and shutil.which(self.program) is None else ""


#: All systems that count words, keyed by their name in --peers.
ALL = {
    "labs": Peer("labs' way: ZINCRBY per word", "labs_redis", program="redis-server"),
    "counter": Peer("multiprocessing + Counter", "pool_counter"),
    "kernel": Peer("multiprocessing + kernel", "pool_kernel", "wc.counts._kernel"),
    "duckdb": Peer("DuckDB", "duckdb_words", "duckdb"),
    "clickhouse": Peer("ClickHouse", "clickhouse_words", "chdb"),
    "polars": Peer("polars", "polars_words", "polars"),
    "dask": Peer("Dask bag", "dask_words", "dask"),
    "dask-dataframe": Peer("Dask DataFrame", "dask_dataframe_words", "dask"),
    "spark": Peer("Spark SQL", "spark_words", "pyspark", "java"),
}
#: The systems that provision hosts. They are run from the PATH, so that they can have their own
#: virtual environments, in which their requirements cannot conflict with Fabric's.
PROVISIONERS = {
    "ansible": Peer(
        "Ansible",
        "ansible_playbook",
        program="ansible-playbook",
        remedy="Run `pipx install 'ansible-core==2.22.*'`.",
    ),
    "pyinfra": Peer(
        "pyinfra",
        "pyinfra_deploy",
        program="pyinfra",
        remedy="Run `pipx install 'pyinfra==3.10.*'`.",
    ),
}
#: Every system that --peers accepts.
CHOICES = ALL | PROVISIONERS
PLAIN = Peer("plain script, one process", "plain_script")


@dataclass
class RunResult:
    """The measurements from a single run.

    - ``memory``: the peak combined memory use of all processes, in bytes.
    - ``largest``: the peak RSS of the largest process, in bytes.
    - ``redis``, ``disk``: the bytes left in Redis and on the hosts' disks, or 0 if not measured.
    - ``size``: the number of bytes counted, or 0 if it equals the corpus size.
    - ``error``: the error message, if the run failed.
    - ``more``: additional timings in seconds, keyed by name.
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
    largest: int = 0


def choose(names: list[str]) -> tuple[dict[str, Peer], list[str]]:
    """Select the named systems, skipping any that are not installed. Return (systems, warnings)."""
    available = {}
    warnings = []
    for name in names:
        peer = CHOICES[name]
        if missing := peer.missing():
            warnings.append(f"Skipping {name} because {_explain_missing(peer, missing)}")
        else:
            available[name] = peer
    return available, warnings


def _explain_missing(peer: Peer, missing: str) -> str:
    if missing == "wc.counts._kernel":
        return (
            "the C extension has not been built. "
            "Run `.venv/bin/python -m provision.software.extension` to build it."
        )
    if missing == peer.module:
        return f"{missing} is not installed. Run `{INSTALL}`."
    return f"{missing} is not installed. {peer.remedy}".strip()


def run(peer: Peer, corpus: Corpus, workers: int = 2, *, memory: bool = False) -> RunResult:
    """Run a competing system on a corpus. Failures are recorded in the result, not raised."""
    return run_script(peer, f"--workers={workers}", f"@{corpus.listing}", memory=memory)


def run_script(peer: Peer, *arguments: str, memory: bool = False) -> RunResult:
    """Time a peer's script, and parse its answer if it prints one."""
    command = [sys.executable, str(PEERS / f"{peer.script}.py"), *arguments]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    # The processes that Dask and Spark start import modules from the working directory.
    result, out = time_command(command, memory=memory, env=environment, cwd=PEERS)
    if out.strip() and not result.error:
        result.answer = json.loads(out.splitlines()[-1])
    return result


def map_reduce(system: str, app: str, corpus: Corpus) -> RunResult:
    """Run a map-reduce app on another system, using bench/peers/map_reduce.py."""
    program = str(PEERS / "map_reduce.py")
    return _write([sys.executable, program, system, "--app", app, f"@{corpus.listing}"])


def gnu_sort(corpus: Corpus, memory: int) -> RunResult:
    """Time GNU sort on a corpus, sorting in byte order with a buffer of ``memory`` bytes."""
    sort = ["env", "LC_ALL=C", "sort", "--parallel", "2", "-S", f"{memory}b", "-T", "/var/tmp"]
    return _write([*sort, *map(str, corpus.paths())])


def _write(command: list[str]) -> RunResult:
    """Time a command that accepts --output, and hash the lines it writes."""
    with folder() as made:
        result, _ = time_command([*command, "--output", str(made / "part-0")], cwd=PEERS)
        result.answer = {} if result.error else lines_digest(made)
    return result


def lines_digest(output: Path) -> dict[str, Any]:
    """Return an order-independent hash of all lines in a directory's part-* files."""
    script = f"sort -S 1G --parallel 2 -T {output} {output}/part-* | sha256sum"
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", script],
        env={**os.environ, "LC_ALL": "C"},
        capture_output=True,
        text=True,
        check=True,
    )
    return {"lines": done.stdout.split()[0]}


def time_command(
    command: list[str],
    *,
    memory: bool = False,
    other_processes: Callable[[], list[psutil.Process]] = list,
    baseline: dict[int, int] | None = None,
    **options: Any,
) -> tuple[RunResult, str]:
    """Time a command and return the measurements and its standard output.

    If ``memory`` is set, also measure the memory used by its process tree and by any supporting
    processes that ``other_processes`` returns, beyond their ``baseline``. Remaining options are
    passed to Popen.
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
    sampler = sample(lambda: tree(process.pid) + other_processes(), baseline)
    with sampler if memory else nullcontext(Peak()) as peak:
        try:
            out, err = process.communicate(timeout=LIMIT_SECONDS)
        except subprocess.TimeoutExpired:
            out, err = "", f"Timed out after {LIMIT_SECONDS:g} s."
        finally:
            seconds = time.perf_counter() - began
            _kill_tree(process)
    if process.returncode != 0:
        return RunResult(seconds, error=" ".join(err.split())[-SHOWN:] or "no error output"), out
    used = processor_seconds() - used
    return RunResult(seconds, memory=peak.size, largest=peak.largest, processor_seconds=used), out


def _kill_tree(process: subprocess.Popen[str]) -> None:
    """Kill a process, its process group and all its descendants, even those in other sessions."""
    for descendant in tree(process.pid):
        with suppress(psutil.NoSuchProcess):
            descendant.kill()
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
