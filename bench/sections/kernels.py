"""Benchmark single-threaded counting and merging.

The C kernel, the Python kernel and Counter each count in-memory data in a separate process (see
bench/sections/kernel_process.py). `wc -w` (in a UTF-8 locale), DuckDB and Polars read the same data
from a file, and their times include process startup.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from bench.harness import REPOSITORY
from bench.suite import systems
from bench.suite.cases import Case, Table
from bench.suite.corpora import MIXED, REAL, TWEETS, ZIPF, Corpus
from bench.suite.plan import Plan
from bench.suite.systems import SHOWN, RunResult
from wc.text.tokenizers import TOKENIZERS

COMPILED, PLAIN = "compiled kernel", "plain kernel"
COUNTER, TEXT_COUNTER, WC = "Counter(bytes.split())", "Counter(text.split())", "wc -w"
KERNELS = {COMPILED: "c_kernel", PLAIN: "python_kernel"}
TEXTS = {REAL: "real text", ZIPF: "Zipf", MIXED: "mixed scripts and Unicode spaces"}
FIRST = "just before"
FOLDING = "folding"
#: The peers included in this section. Each reads from a file and uses one thread.
FROM_FILES = ("duckdb", "polars")
PROCESS = Path(__file__).with_name("kernel_process.py")


def compiled(folder: Path) -> bool:
    return any((folder / "wc" / "counts").glob("_kernel.*.so"))


def kernels(plan: Plan) -> list[tuple[str, str, Path]]:
    """Return the title, module and checkout of each available word-counting kernel."""
    return [
        (f"{prefix}{title}", module, folder)
        for prefix, folder in plan.checkouts.items()
        for title, module in KERNELS.items()
        if module == "python_kernel" or compiled(folder)
    ]


def title(corpus: Corpus) -> str:
    return f"{corpus.size / 1e6:.3g} MB, {TEXTS[corpus.kind]}"


def counting(plan: Plan, corpus: Corpus) -> list[Case]:
    """Return the counting benchmarks for a single-file corpus."""
    mixed = corpus.kind == MIXED
    calls = {
        name: partial(_process, folder, "count", module, corpus)
        for name, module, folder in kernels(plan)
    }
    calls[TEXT_COUNTER] = partial(_process, REPOSITORY, "count", "text", corpus)
    calls[WC] = partial(_wc, corpus)
    if not mixed:  # These systems only split on ASCII whitespace.
        calls[COUNTER] = partial(_process, REPOSITORY, "count", "bytes", corpus)
        for peer in filter(None, map(plan.peers.get, FROM_FILES)):
            calls[peer.title] = partial(systems.run, peer, corpus, 1)
    return [Case(name, call, corpus.size, unchecked=name == WC) for name, call in calls.items()]


def tokenizing(plan: Plan, corpus: Corpus) -> list[Case]:
    """Return a benchmark for each tokenizer on a single-file corpus.

    The tweets-csv tokenizer gets a CSV file of the same size instead.
    """
    tweets = plan.corpus(1, corpus.size, TWEETS)
    return [
        Case(
            f"{name}, {title}",
            partial(_process, folder, "count", module, tweets if "csv" in name else corpus, name),
            corpus.size,
            unchecked=True,
        )
        for name in TOKENIZERS
        if not name.endswith("-2")
        for title, module, folder in kernels(plan)
        if folder == REPOSITORY
    ]


def folding(plan: Plan, corpus: Corpus, entries: int) -> list[Case]:
    """Return benchmarks that merge counts into a table that already has the same words."""
    return [
        Case(
            title,
            lambda module=module, folder=folder: _process(folder, "fold", module, corpus),
            corpus.size,
            at=entries,
        )
        for title, module, folder in kernels(plan)
    ]


def folded(table: Table) -> list[str]:
    """Format each row's merge time in nanoseconds per entry. ``row.at`` is the entry count."""
    return [
        f"Merging with {row.system}: {row.median / row.at * 1e9:.0f} ns per entry "
        f"({min(row.seconds) / row.at * 1e9:.0f} to {max(row.seconds) / row.at * 1e9:.0f}), "
        f"{row.at:,.0f} entries"
        for row in table.rows
        if row.seconds
    ]


def _process(folder: Path, verb: str, kind: str, corpus: Corpus, tokenizer: str = "") -> RunResult:
    words = [verb, kind, str(corpus.paths()[0])]
    if tokenizer:
        words.append(tokenizer)
    done = subprocess.run(
        [sys.executable, str(PROCESS), *words],
        env={**os.environ, "PYTHONPATH": str(folder), "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        return RunResult(error=" ".join(done.stderr.split())[-SHOWN:])
    figures = json.loads(done.stdout)
    more = {FIRST: figures["first"]}
    return RunResult(figures["seconds"], figures["answer"], size=figures["size"], more=more)


def _wc(corpus: Corpus) -> RunResult:
    """Time `wc -w` on a corpus.

    It reports slightly fewer words than the other systems, because it skips words with no printable
    characters.
    """
    command = ["wc", "-w", str(corpus.paths()[0])]
    environment = {**os.environ, "LC_ALL": "C.UTF-8"}
    began = time.perf_counter()
    done = subprocess.run(command, env=environment, capture_output=True, check=True)
    return RunResult(time.perf_counter() - began, {"total": int(done.stdout.split()[0])})
