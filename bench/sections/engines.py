"""Compare `fab start-job --engine` with the engines' own word counts, and with an ordinary job.

Every system writes all its counts to TSV files. Only the first run of each case samples memory and
reads the output back.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from bench.console import WrongResult
from bench.harness import REPOSITORY, Bench, folder
from bench.sections.exports import read_rows, summary
from bench.suite import systems
from bench.suite.cases import BEFORE, OURS, Case, Goal, Table, first_then, verify_goal
from bench.suite.corpora import GROWING, Corpus
from bench.suite.jobs import Jobs, time_verify
from bench.suite.plan import MB, Plan
from bench.suite.systems import ALL, Peer, RunResult

#: The systems that each engine is compared with, and the speedup over the fastest that we aim for.
RIVALS = {
    "dask": (["dask", "dask-dataframe"], 5),
    "spark": (["spark"], 2),
    "processes": (["clickhouse"], 1.5),
}
PEERS = [name for names, _ in RIVALS.values() for name in names]
ORDINARY = f"{OURS}, ordinary job and export"
#: The number of files in --megabytes of text, and in the large input.
FILES, LARGE_FILES = 100, 1000
#: The limits for the large input: its time per GB relative to the smaller input, and the memory of
#: any one process in MB.
SLOWDOWN_LIMIT, PROCESS_LIMIT = 1.3, 1000
SLOW_SECONDS = 15.0

#: Runs a count that writes its parts to a new directory. The flag is set for the first run.
Writer = Callable[[Path, bool], RunResult]
#: Summarizes a system's parts, for comparison with those of the other systems.
Reader = Callable[[str, list[Path]], dict[str, int]]


def engines(plan: Plan) -> list[Table]:
    plan.slow_seconds = SLOW_SECONDS
    small = _all_engines(plan, plan.corpus(FILES, plan.total // FILES))
    return [small, _large(plan, plan.corpus(LARGE_FILES, plan.total // FILES, GROWING), small)]


def _all_engines(plan: Plan, text: Corpus) -> Table:
    cases = []
    for engine, (names, _) in RIVALS.items():
        writers: dict[str, Writer] = {_label(engine): partial(_engine, engine, text)}
        if engine == "dask":
            for prefix, cluster in plan.clusters(3).items():
                writers[f"{prefix}{ORDINARY}"] = partial(_ordinary, cluster, text)
        cases += _cases(writers | _peers(plan, names, text), text, _every_row)
    table = plan.measure(f"text, {text.size / MB:,.0f} MB", cases)

    def add_goal(engine: str, rival: str, target: float) -> None:
        title = f"{table.title}, `--engine {engine}`: speed"
        ours = table.seconds(_label(engine))
        plan.goals.append(Goal(title, ours, rival, table.seconds(rival), target))

    add_goal("dask", f"{BEFORE}{ORDINARY}" if plan.before else ORDINARY, 1)
    for engine, (names, target) in RIVALS.items():
        titles = [ALL[name].title for name in names]
        fastest = min(filter(table.row, titles), key=table.seconds, default=titles[0])
        add_goal(engine, fastest, target)
        plan.goals.append(verify_goal(table, _label(engine)))
    return table


def _large(plan: Plan, text: Corpus, small: Table) -> Table:
    """Count a large vocabulary on Dask. ClickHouse provides the totals to check it against."""
    system = _label("dask")
    writers = {system: partial(_engine, "dask", text), **_peers(plan, ["clickhouse"], text)}
    title = f"text with a growing vocabulary, {text.size / MB:,.0f} MB"
    table = plan.measure(title, _cases(writers, text, _totals))
    ours, usual = (one.seconds(system) / one.rows[0].size * 1e9 for one in (table, small))
    largest = max(table.rows[0].largest, default=0) / MB
    work, limit = f"{title}, `--engine dask`", partial(Goal, is_limit=True)
    plan.goals += [
        limit(f"{work}: time per GB", ours, small.title, usual, SLOWDOWN_LIMIT),
        limit(f"{work}: largest process", largest, "the limit", PROCESS_LIMIT, 1, unit="MB"),
    ]
    return table


def _label(engine: str) -> str:
    return f"{OURS}, `--engine {engine}`"


def _cases(writers: dict[str, Writer], text: Corpus, read: Reader) -> list[Case]:
    """Return a case for each system. The first system is the baseline for the others."""
    base = next(iter(writers))
    runs = {system: partial(_run, system, write, read) for system, write in writers.items()}
    return [
        Case(
            system,
            first_then(partial(run, first=True), run),
            text.size,
            text.files,
            base="" if system == base else base,
        )
        for system, run in runs.items()
    ]


def _run(system: str, write: Writer, read: Reader, *, first: bool = False) -> RunResult:
    """Time a count. Raises WrongResult if the totals that it prints differ from its output."""
    with folder() as made:
        result = write(made / "counts", first)
        printed, result.answer = result.answer, {}
        if first and not result.error:
            result.answer = read(system, sorted(made.glob("counts/part-*")))
            if not printed.items() <= result.answer.items():
                raise WrongResult(f"{system} printed {printed}, but wrote {result.answer}.")
    return result


def _engine(engine: str, text: Corpus, output: Path, first: bool) -> RunResult:
    words = ["--engine", engine, "--input", text.pattern, "--output", str(output), "--json"]
    command = Bench.command("start-job", *words)
    result, out = systems.time_command(command, memory=first, cwd=REPOSITORY)
    if not result.error:
        printed = json.loads(out)
        result.answer = {"distinct": printed["distinct"], "total": printed["tokens"]}
    time_verify(result, f"--output={output}", cwd=REPOSITORY)
    return result


def _ordinary(cluster: Jobs, text: Corpus, output: Path, _first: bool) -> RunResult:
    output.mkdir()
    return cluster.count_and_export(text, output / "part-0.tsv")


def _peers(plan: Plan, names: list[str], text: Corpus) -> dict[str, Writer]:
    def write(peer: Peer, output: Path, first: bool) -> RunResult:
        # Dask and Spark may get only one run, so sampling their memory would affect their result.
        memory = first and peer == ALL["clickhouse"]
        return systems.run_script(peer, f"--parts={output}", f"@{text.listing}", memory=memory)

    return {ALL[name].title: partial(write, ALL[name]) for name in names if name in plan.peers}


def _every_row(system: str, parts: list[Path]) -> dict[str, int]:
    def rows() -> Iterator[list[str]]:
        for part in parts:
            yield from read_rows(system, part, header=system.endswith(ORDINARY))

    return summary(rows())


def _totals(_system: str, parts: list[Path]) -> dict[str, int]:
    """Count the lines and add up their last column, which is much faster than parsing them."""
    program = '{ total += $NF } END { printf "%.0f %.0f", NR, total }'
    out = subprocess.check_output(["awk", "-F\t", program, *parts], stdin=subprocess.DEVNULL)
    distinct, total = map(int, out.split())
    return {"distinct": distinct, "total": total}
