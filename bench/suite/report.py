"""Format results as Markdown."""

from __future__ import annotations

from collections.abc import Iterable

from bench.harness import ratios
from bench.suite.cases import BEFORE, CPU, IDLE, OURS, VERIFY, Row, Section, Table
from bench.suite.jobs import COUNTED, PUBLISHED
from bench.suite.kernels import FIRST
from bench.suite.systems import ALL

KERNEL = ALL["kernel"].title
TYPED = (
    "Whole commands as typed, from their start to their end. Each host of faultline has two "
    "workers; other systems have two processes or threads."
)
INTRODUCTION = {
    "histories": "One process, from its start: it reads the history of a simulated register from a "
    "file, and judges it. An invalid history has one stale read.",
    "kernel": "One thread, from bytes in memory to a delta, in a process each, and a Counter of "
    "bytes or of text in memory; `wc -w` (UTF-8 locale), DuckDB and polars from a file, the last "
    "two as whole processes with one thread. What is in memory is counted twice, and the second "
    "time is taken: before the first, a virtual machine's host may have to find free memory.",
    "growth": "The whole command as it is typed, over more of one thing at a time, two workers in "
    "all; and in the same runs the greatest sum of the memory of all processes (PSS, of the "
    "command, supervisord, Redis, drivers and workers; sampled for a twentieth of the time at "
    "most), and what all Redis servers together held once it had ended. The distinct "
    "words are made, of 7 characters and all equally frequent: the hardest there is, as no word is "
    "met again soon.",
    "scale": f"{TYPED} The inventory is the default, but with `compact_after = 0`. All files are "
    "hard links to the 100 files of one real text, which is in the page cache: the largest corpus "
    "has each file ten times, and no new word. A cluster is idle when every replica has folded all "
    "its deltas into bases, and has saved all changes. Until then count: the seconds from the "
    "command's start, the processor seconds of the whole machine without the benchmark's own, and "
    "the greatest sum of the memory of all processes (PSS, sampled with a twentieth of a core at "
    "most). Then follow the size of all hosts' folders, and `fab verify`. Only a job's first run "
    "goes on after its command.",
}


def heading(section: Section) -> str:
    before, after = section.load
    return (
        f"`bench/run --only {section.name}`, {section.machine}; load average {before} before and "
        f"{after} after; runs in turn: {section.runs} (fewer of what takes more than "
        f"{section.slow_seconds:g} s)."
    )


def markdown(section: Section) -> str:
    parts = [INTRODUCTION.get(section.name, TYPED), heading(section)]
    for table in section.tables:
        parts += [f"**{table.title}**", rows(table)]
    parts += ["\n".join(f"- {note}" for note in section.notes)] if section.notes else []
    answers = any(row.answer for table in section.tables for row in table.rows)
    if section.wrong:
        parts.append("**Answers differ:** " + "; ".join(section.wrong))
    elif answers:
        parts.append("All answers that are compared are the same.")
    return "\n\n".join(parts)


def rows(table: Table) -> str:
    """Return a table's rows, with only the columns for which some row has a value."""
    lines = [_cells(row, table) for row in table.rows]
    names = [name for name in max(lines, key=len) if any(line.get(name) for line in lines)]
    return _markdown(names, [[line.get(name) or "-" for name in names] for line in lines])


def _cells(row: Row, table: Table) -> dict[str, str]:
    cells = {
        table.axis: f"{row.at:,.0f}" if table.axis else "",
        "system": row.system,
        "runs": str(len(row.seconds)),
    }
    if row.error or not row.seconds:
        return cells | {"median s": f"failed: {row.error}".replace("|", "/")}
    return cells | {
        "median s": _shown(row.median),
        "min to max": f"{_shown(min(row.seconds))} to {_shown(max(row.seconds))}",
        "ratio": _ratio(row, table),
        "MB/s": f"{row.size / 1e6 / row.median:.1f}" if row.size else "",
        **{
            f"s, {name}": _spread(row.more[name]) if name in row.more else ""
            for name in (FIRST, COUNTED, PUBLISHED, IDLE, CPU, VERIFY)
        },
        "memory, MB": f"{max(row.memory) / 1e6:,.0f}" if row.memory else "",
        "Redis after, MB": f"{max(row.redis) / 1e6:,.0f}" if row.memory and row.redis else "",
        "disk, MB": f"{max(row.disk) / 1e6:,.0f}" if row.disk else "",
    }


def _ratio(row: Row, table: Table) -> str:
    """Compare a row with the table's base, or an older checkout's with the same one of this."""
    system = row.system.removeprefix(BEFORE) if row.system.startswith(BEFORE) else table.base
    for base in table.rows:
        if (base.system, base.at) == (system, row.at) and base.seconds and not base.error:
            rounds = min(len(row.seconds), len(base.seconds))
            ratio = ratios(row.seconds[:rounds], base.seconds[:rounds])
            return f"{ratio['ratio']:.2f} ({ratio['least']:.2f} to {ratio['greatest']:.2f})"
    return ""


def summary(tables: Iterable[Table]) -> str:
    """Return a line for each work of faultline, beside the fastest other system.

    An older checkout has a line of its own. The kernel of faultline in other processes is no other
    system.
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
    return _markdown(["work", "faultline, s", "beside it", "times as fast"], lines)


def _markdown(head: list[str], lines: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in [head, ["---"] * len(head), *lines])


def _spread(values: list[float]) -> str:
    median = sorted(values)[len(values) // 2]
    extremes = f" ({_shown(min(values))} to {_shown(max(values))})" if len(values) > 1 else ""
    return _shown(median) + extremes


def _shown(seconds: float) -> str:
    return f"{seconds:.2f}" if seconds >= 1 else f"{seconds:.3f}"


def _short(seconds: float) -> str:
    return f"{seconds:.{2 if seconds < 1 else 1 if seconds < 20 else 0}f}"
