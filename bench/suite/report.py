"""Format results as Markdown."""

from __future__ import annotations

import statistics
from collections.abc import Iterable

from bench.harness import ratios
from bench.sections.kernels import FIRST
from bench.suite.cases import BEFORE, CPU, IDLE, OURS, VERIFY, Goal, Row, Section, Table
from bench.suite.jobs import COUNTED, PUBLISHED
from bench.suite.systems import ALL

KERNEL = ALL["kernel"].title
DEFAULT_INTRODUCTION = (
    "Each command is timed from start to finish, which for a job includes syncing its result to a "
    "disk. faultline uses two workers per host, and the other systems use two processes or threads."
)
INTRODUCTION = {
    "databases": f"{DEFAULT_INTRODUCTION} faultline has three replicas. Times are medians, and a "
    "ratio above 1 means that faultline is faster. CPU time covers the whole machine except the "
    "benchmark script. The first run also measures memory (the peak combined PSS). Every run "
    "continues until the cluster has compacted and saved its data and is idle, and then verifies "
    "the job. For faultline's export, memory is what the command adds to the running cluster.",
    "engines": "Each command is timed from start to finish, including starting Dask or Spark, and "
    "writes all the counts to TSV files. The other systems use two threads. Times are medians, and "
    "a ratio above 1 means that the faultline engine above that row is faster. The first run also "
    "measures memory (the peak combined PSS, and the peak RSS of the largest process), and its "
    "output is checked: every row for the smaller input, and the totals for the larger one.",
    "histories": "A single process reads a simulated register history from a file and checks it. "
    "Times include process startup. The invalid history contains one stale read.",
    "models": "Six simulated clients make up to 50 calls per second each, which take 10 ms on "
    "average, and get their keys from `history.key()`. About every three seconds, an outage of two "
    "seconds loses requests, loses replies, pauses the server or cuts off half of the clients. "
    "Times cover only the check.",
    "kernel": "All cases use a single thread. The kernels and Counter each count in-memory data in "
    "a separate process. They get a warm-up run, because the first access to memory is slow on a "
    "virtual machine. `wc -w` (in a UTF-8 locale), DuckDB and Polars read from a file, and their "
    "times include process startup.",
    "growth": "One parameter varies in each table. Times cover the whole command, with two workers "
    "in total. Memory is the peak combined PSS of the command, supervisord, Redis, drivers and "
    "workers. It is sampled during the timed runs, which costs at most 5% of a core. Redis usage "
    "is the total across all servers after the job. Generated words are 7 characters long and "
    "equally frequent, which is the worst case because repeats are as far apart as possible.",
    "provisioning": "Each command is timed from start to finish, on SSH hosts that share this "
    "machine's cores. In each run, a system starts with blank hosts and takes all three steps. "
    "After each step, a job must pass `fab verify`. Ansible and pyinfra copy the files that "
    "faultline generated. A ratio above 1 means that faultline is faster. For Ansible, "
    "--slow-runs sets the number of runs.",
    "copies": "Each job is measured until the cluster is idle. Memory is the peak combined PSS of "
    "all processes.",
    "during-faults": "Each command is timed from start to finish.",
    "faults": "Each run makes ten rounds through one `Cluster`, on three idle hosts. CPU time "
    "covers the whole machine, and is the mean of a pause and an unmeasured partition.",
    "many-hosts": "`fab provision` is timed from start to finish, on SSH hosts that share this "
    "machine's cores. After each step, a job must pass `fab verify`.",
    "server": "Each command is timed from start to finish, on SSH hosts that share this machine's "
    "cores. After each step, every server must report the configured value. A ratio above 1 means "
    "that faultline is faster. For Ansible, --slow-runs sets the number of runs.",
    "scale": f"{DEFAULT_INTRODUCTION} The cluster uses the default settings, except for "
    "`compact_after = 0`. Each input is a prefix of the same text, whose vocabulary keeps "
    "growing. On each job's first run, measurement continues until the cluster is idle, meaning "
    "that every replica has compacted and saved its data. "
    "CPU time covers the whole machine except the benchmark script. "
    "Memory is the peak combined PSS of all processes. Sampling it uses at most 5% of a core. "
    "Disk usage across all hosts and the time for `fab verify` are measured afterwards.",
}
#: Column headings for the additional timings.
TIMINGS = {
    FIRST: "warm-up (s)",
    COUNTED: "until counted (s)",
    PUBLISHED: "until published (s)",
    IDLE: "until idle (s)",
    CPU: "CPU (s)",
    VERIFY: "verify (s)",
}
#: The sections that are shown as a single table, and the last columns of that table.
WORKLOAD_COLUMNS = {
    "databases": ["CPU until idle (s)", "memory (MB)", "verify (s)"],
    "engines": ["memory (MB)", "largest process (MB)", "verify (s)"],
    "provisioning": [],
    "many-hosts": [],
    "server": [],
}


def heading(section: Section) -> str:
    before, after = section.load
    runs = str(section.runs)
    if section.slow_seconds:
        runs += f" (fewer for cases that take over {section.slow_seconds:g} s)"
    return (
        f"Measured with `bench/run --only {section.name}` ({section.machine}). The load average "
        f"was {before} at the start and {after} at the end. Interleaved runs per case: {runs}."
    )


def markdown(section: Section) -> str:
    parts = [INTRODUCTION.get(section.name, DEFAULT_INTRODUCTION), heading(section)]
    if section.name in WORKLOAD_COLUMNS:
        parts.append(workloads(section.tables, WORKLOAD_COLUMNS[section.name]))
    else:
        parts += [f"**{table.title}**\n\n{rows(table)}" for table in section.tables]
    parts += ["\n".join(f"- {note}" for note in section.notes)] if section.notes else []
    answers = any(row.answer for table in section.tables for row in table.rows)
    if section.wrong:
        parts.append("**The results do not match.** " + " ".join(section.wrong))
    elif answers:
        parts.append("All checked results match.")
    return "\n\n".join(parts)


def rows(table: Table) -> str:
    """Format a table as Markdown, omitting empty columns."""
    lines = [_cells(row, table) for row in table.rows]
    names = [name for name in max(lines, key=len) if any(line.get(name) for line in lines)]
    return _markdown(names, [[line.get(name) or "-" for name in names] for line in lines])


def workloads(tables: Iterable[Table], columns: list[str]) -> str:
    """Format several workloads as one table, with a line for each system."""
    head = ["work", "system", "runs", "median (s)", "min to max", "ratio", "CPU (s)", *columns]
    lines = []
    for table in tables:
        words = next((row.answer["distinct"] for row in table.rows if row.answer), 0)
        work = f"{table.title}, {words:,} distinct words" if words else table.title
        for row in table.rows:
            cells = _cells(row, table)
            cells["CPU until idle (s)"] = cells.get(TIMINGS[CPU], "")
            cells["CPU (s)"] = _shown(statistics.median(row.cpu)) if row.cpu else ""
            cells["largest process (MB)"] = f"{max(row.largest) / 1e6:,.0f}" if row.largest else ""
            if row is table.rows[0]:
                cells |= {"work": work, "ratio": ""}
            lines.append([cells.get(name, "") for name in head])
    return _markdown(head, lines)


def _cells(row: Row, table: Table) -> dict[str, str]:
    cells = {
        table.axis: f"{row.at:,.0f}" if table.axis else "",
        "system": row.system,
        "runs": str(len(row.seconds)),
    }
    if row.error or not row.seconds:
        return cells | {"median (s)": f"failed: {row.error}".replace("|", "/")}
    return cells | {
        "median (s)": _shown(row.median),
        "min to max": f"{_shown(min(row.seconds))} to {_shown(max(row.seconds))}",
        "ratio": _ratio(row, table),
        "MB/s": f"{row.size / 1e6 / row.median:.1f}" if row.size else "",
        **{
            label: _spread(row.more[name]) if name in row.more else ""
            for name, label in TIMINGS.items()
        },
        "memory (MB)": f"{max(row.memory) / 1e6:,.0f}" if row.memory else "",
        "Redis (MB)": f"{max(row.redis) / 1e6:,.0f}" if row.memory and row.redis else "",
        "disk (MB)": f"{max(row.disk) / 1e6:,.0f}" if row.disk else "",
    }


def _ratio(row: Row, table: Table) -> str:
    """Format a row's time relative to its own baseline or, if it has none, the table's.

    Rows from the other checkout are compared with the same case in this checkout by default.
    """
    system = row.system.removeprefix(BEFORE) if row.system.startswith(BEFORE) else table.base
    for base in table.rows:
        if (
            (base.system, base.at) == (row.base or system, row.at)
            and base.seconds
            and not base.error
        ):
            if len(row.seconds) != len(base.seconds):  # The runs cannot be paired.
                return f"{row.median / base.median:.2f}"
            ratio = ratios(row.seconds, base.seconds)
            return f"{ratio['ratio']:.2f} ({ratio['least']:.2f} to {ratio['greatest']:.2f})"
    return ""


def summary(tables: Iterable[Table]) -> str:
    """Format a table comparing faultline with its fastest competitor on each workload.

    The other checkout of faultline is shown in a separate row. The process pool that runs
    faultline's own C extension does not count as a competitor.
    """
    lines = []
    for table in tables:
        done = [row for row in table.rows if row.seconds and not row.error]
        others = [row for row in done if not row.system.startswith((OURS, BEFORE, KERNEL))]
        for row in done:
            if not row.system.startswith(OURS):
                continue
            beside = sorted(others, key=lambda other: other.median)[:1]
            beside += [other for other in done if other.system == f"{BEFORE}{row.system}"]
            work = [table.title + row.system.removeprefix(OURS), _short(row.median)]
            lines += [
                [
                    *work,
                    f"{other.system.split(',')[0]} {_short(other.median)} s",
                    f"{other.median / row.median:.1f}",
                ]
                for other in beside
            ] or [[*work, "", ""]]
    return _markdown(["workload", "faultline (s)", "compared with", "speedup"], lines)


def goals(targets: Iterable[Goal]) -> str:
    """Format a table that shows each figure beside the peer's, and whether its goal is met."""
    lines = []
    for goal in targets:
        ours, theirs = (
            f"{f'{figure:,.0f}' if goal.unit == 'MB' else _shown(figure)} {goal.unit}"
            if figure
            else "not measured"
            for figure in (goal.ours, goal.theirs)
        )
        target = f"{'at most' if goal.is_limit else 'at least'} {goal.target:g}"
        verdict = ["", target, ""]
        if goal.ours and goal.theirs:
            ratio = goal.ours / goal.theirs if goal.is_limit else goal.theirs / goal.ours
            is_met = ratio <= goal.target if goal.is_limit else ratio >= goal.target
            verdict = [f"{ratio:.2f}", target, "yes" if is_met else "no"]
        lines.append([goal.title, ours, f"{goal.peer}: {theirs}", *verdict])
    return _markdown(["measurement", OURS, "compared with", "ratio", "goal", "met"], lines)


def _markdown(head: list[str], lines: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in [head, ["---"] * len(head), *lines])


def _spread(values: list[float]) -> str:
    median = statistics.median(values)
    extremes = f" ({_shown(min(values))} to {_shown(max(values))})" if len(values) > 1 else ""
    return _shown(median) + extremes


def _shown(seconds: float) -> str:
    return f"{seconds:.2f}" if seconds >= 1 else f"{seconds:.3f}"


def _short(seconds: float) -> str:
    return f"{seconds:.{2 if seconds < 1 else 1 if seconds < 20 else 0}f}"
