"""Time how long each system takes to write its stored counts to a TSV file, most frequent first."""

from __future__ import annotations

import csv
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

import xxhash

from bench.console import WrongResult
from bench.harness import folder
from bench.suite import jobs, systems
from bench.suite.cases import OURS, Case, first_then
from bench.suite.corpora import Corpus
from bench.suite.plan import Plan
from bench.suite.systems import ALL, RunResult

ESCAPES = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "0": "\0"}


def export_cases(plan: Plan, text: Corpus) -> list[Case]:
    """Return a case for each system that can export the counts of ``text``."""
    directory = plan.opened.enter_context(folder())
    output, exports = directory / "counts.tsv", {}
    for prefix, code in plan.checkouts.items():
        if any(code.glob("faultline/**/counts/export.py")):
            cluster = plan.opened.enter_context(jobs.replicas(3, folder=code))
            exports[f"{prefix}{OURS}"] = partial(cluster.export, text, output)
    for name, peer in plan.peers.items():
        run = partial(systems.run_script, peer, f"--database={directory / name}")
        if error := run(f"@{text.listing}").error:
            raise RuntimeError(f"{peer.title} could not store the counts: {error}")
        exports[peer.title] = partial(run, f"--output={output}")
    return [_case(system, export, output) for system, export in exports.items()]


def _case(system: str, export: Callable[..., RunResult], output: Path) -> Case:
    def run(*, first: bool = False) -> RunResult:
        result = export(memory=first)
        if first and not result.error:
            result.answer = summary(_in_order(system, read_rows(system, output, header=True)))
        output.unlink(missing_ok=True)
        return result

    return Case(system, first_then(partial(run, first=True), run))


def read_rows(system: str, path: Path, *, header: bool) -> Iterator[list[str]]:
    """Parse a TSV file. ClickHouse uses backslash escapes, and the other systems use quotes."""
    csv.field_size_limit(sys.maxsize)
    with path.open(encoding="utf-8", newline="") as file:
        if header:
            file.readline()
        if system != ALL["clickhouse"].title:
            yield from csv.reader(file, delimiter="\t")
            return
        for line in file:
            yield re.sub(r"\\(.)", lambda m: ESCAPES.get(m[1], m[1]), line).rsplit("\t", 1)


def _in_order(system: str, rows: Iterable[list[str]]) -> Iterator[list[str]]:
    """Yield the rows. Raises WrongResult unless the most frequent words come first."""
    previous = sys.maxsize
    for row in rows:
        count = int(row[1])
        if count > previous:
            raise WrongResult(f"The export from {system} is out of order at {row[0]!r}.")
        previous = count
        yield row


def summary(rows: Iterable[list[str]]) -> dict[str, int]:
    """Return the totals of the rows, and a hash of all of them that ignores their order."""
    distinct, total, digest = 0, 0, 0
    for word, number in rows:
        count = int(number)
        digest += xxhash.xxh64_intdigest(word.encode(), seed=count)
        distinct, total = distinct + 1, total + count
    return {"distinct": distinct, "total": total, "digest": digest}
