"""Define the cases and corpora for each section of bench/run.

Input sizes are derived from --megabytes, so lowering it shrinks every section.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.harness import REPOSITORY, cluster, folder
from bench.sections import (
    copies,
    databases,
    during_faults,
    engines,
    fault_latency,
    growth,
    histories,
    kernels,
    model_checks,
    provisioning,
    scale,
    server,
    tls,
)
from bench.suite import systems
from bench.suite.cases import (
    BEFORE,
    OURS,
    Case,
    Goal,
    Section,
    Table,
    disagreements,
    load_average,
)
from bench.suite.corpora import EQUAL, MIXED, ZIPF, Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan, job, peer, replicas
from bench.suite.systems import ALL, RunResult
from bench.texts.generated import EQUAL_BYTES

#: The systems that can run map-reduce apps, keyed by their name in --peers.
MAP_REDUCE = {"counter": "multiprocessing", "dask": "Dask bag", "spark": "PySpark, RDD"}
#: Options that make a job publish every word, regardless of the default.
PUBLISH_ALL = ("--publish", "all")
#: The input size for the commands section, in bytes.
SMALL = 50_000
#: The address space limit for each task in the sort section, in bytes.
LIMIT = 500 * MB


def counting(plan: Plan) -> list[Table]:
    text = plan.corpus(100, plan.total // 100)
    cases = [
        job(f"{prefix}{replicas(n)}", cluster, text)
        for n in (3, 1)
        for prefix, cluster in plan.clusters(n).items()
    ]
    cases += [peer(system, text) for system in plan.peers.values()]
    table = plan.measure(f"count {_size(text)}", cases, replicas(3))
    words = next((row.answer["distinct"] for row in table.rows if row.answer), 0)
    plan.notes.append(
        f"The corpus has {text.distinct / MB:.0f} MB of unique text and {words:,} distinct words."
    )
    return [table]


def map_reduce(plan: Plan) -> list[Table]:
    text, clusters = plan.corpus(64, plan.total * 3 // 10 // 64), plan.clusters(3)
    tables = []
    for app in ("wordcount", "index"):
        peers = {
            title: partial(systems.map_reduce, name, app, text)
            for name, title in MAP_REDUCE.items()
            if name in plan.peers
        }
        tables.append(_lines(plan, f"map-reduce {app}", text, clusters, f"apps/{app}.py", peers))
    return tables


def small_files(plan: Plan) -> list[Table]:
    text = plan.corpus(plan.total // MB, 2000)
    title = "map-reduce wordcount"
    return [_lines(plan, title, text, plan.clusters(3), "apps/wordcount.py", {})]


def sort(plan: Plan) -> list[Table]:
    text = plan.corpus(64, plan.total * 3 // 64)
    app = plan.opened.enter_context(folder()) / "sort.py"
    limit = f"import resource\n\nresource.setrlimit(resource.RLIMIT_AS, ({LIMIT}, {LIMIT}))\n"
    app.write_text(f"{(REPOSITORY / 'apps' / 'sort.py').read_text()}\n{limit}")
    peers = {"GNU sort": partial(systems.gnu_sort, text, 2 * LIMIT)}
    title = f"sort with {LIMIT // MB} MB of memory per task"
    return [_lines(plan, title, text, plan.clusters(3), str(app), peers, 8)]


def _lines(
    plan: Plan,
    title: str,
    text: Corpus,
    clusters: dict[str, Jobs],
    app: str,
    peers: dict[str, Callable[[], RunResult]],
    reduces: int = 4,
) -> Table:
    """Benchmark a map-reduce app against other systems that produce the same output."""
    calls = {
        f"{prefix}{OURS}": partial(cluster.map_reduce, text, app, reduces)
        for prefix, cluster in clusters.items()
    }
    cases = [Case(system, call, text.size, text.files) for system, call in (calls | peers).items()]
    return plan.measure(f"{title}, {_size(text)}", cases, OURS)


def publishing(plan: Plan) -> list[Table]:
    words = plan.total // 200
    file_bytes = plan.total // 100 // EQUAL_BYTES * EQUAL_BYTES  # Round down to whole words.
    text = plan.corpus(20, file_bytes, EQUAL, words)
    cases = [
        job(f"{prefix}{OURS}", cluster, text, *PUBLISH_ALL)
        for prefix, cluster in plan.clusters(3).items()
    ]
    title = f"count {_size(text)}, publish {words:,} distinct words"
    return [plan.measure(title, cases, OURS)]


def commands(plan: Plan) -> list[Table]:
    start = ["start-job", "--input", plan.corpus(1, SMALL).pattern]
    benches = {
        prefix: plan.opened.enter_context(cluster(folder=code))
        for prefix, code in plan.checkouts.items()
    }
    for bench in benches.values():
        bench.fab(*start)
    cases = [
        Case(
            f"{prefix}{OURS}, `fab {words[0]}`",
            lambda bench=bench, words=words: systems.time_command(
                bench.command(*words), **bench.popen_options
            )[0],
        )
        for words in (["-l"], ["status"], ["top"], ["--version"], start)
        for prefix, bench in benches.items()
    ]
    table = plan.measure(f"one {SMALL // 1000} kB file", cases)
    tiny, version = (table.seconds(f"{OURS}, `fab {word}`") for word in ("start-job", "--version"))
    plan.goals.append(Goal("a tiny job: time", tiny, "`fab --version`", version, 2, is_limit=True))
    return [table]


def kernel(plan: Plan) -> list[Table]:
    sizes = [min(plan.total, 100 * MB), min(plan.total // 10, 10 * MB)]
    texts = [plan.corpus(1, size) for size in sizes]
    texts += [plan.corpus(1, sizes[0], kind) for kind in (ZIPF, MIXED)]
    tables = [plan.measure(kernels.title(text), kernels.counting(plan, text)) for text in texts]
    words = [next(row.answer["distinct"] for row in table.rows if row.answer) for table in tables]
    plan.notes += [
        f"{table.title}: {distinct:,} distinct words"
        for table, distinct in zip(tables, words, strict=True)
    ]
    cases = kernels.tokenizing(plan, texts[1])
    tables.append(plan.measure(f"tokenizers, {sizes[1] / MB:.3g} MB", cases))
    tables.append(plan.measure(kernels.FOLDING, kernels.folding(plan, texts[0], words[0])))
    plan.notes += kernels.folded(tables[-1])
    return tables


#: The sections that time complete commands, as a user would run them.
END_TO_END: dict[str, Callable[[Plan], list[Table]]] = {
    "counting": counting,
    "map-reduce": map_reduce,
    "small-files": small_files,
    "publishing": publishing,
    "commands": commands,
}
SECTIONS = {
    "databases": databases.databases,
    "engines": engines.engines,
    **END_TO_END,
    "sort": sort,
    "kernel": kernel,
    "growth": growth.growth,
    "scale": scale.scale,
    "copies": copies.copies,
    "during-faults": during_faults.during_faults,
    "faults": fault_latency.fault_latency,
    "histories": histories.histories,
    "models": model_checks.model_checks,
    "tls": tls.tls,
    "provisioning": provisioning.provisioning,
    "many-hosts": provisioning.many_hosts,
    "server": server.server,
}


def run(name: str, plan: Plan) -> Section:
    """Run one benchmark section. The section may modify ``plan``."""
    plan.notes, plan.goals = [], []
    before = load_average()
    with ExitStack() as plan.opened:
        tables = SECTIONS[name](plan)
    absent = [name for name in ALL if name not in plan.peers]
    if absent and name == "counting":
        plan.notes.append(f"Not measured: {', '.join(ALL[name].title for name in absent)}")
    if any(row.system.startswith(BEFORE) for table in tables for row in table.rows):
        plan.notes.append(f'Rows marked "before" use the code from {commit(plan.before)}.')
    wrong = disagreements(tables)
    load, slow = [before, load_average()], plan.slow_seconds
    return Section(
        name, plan.runs, tables, plan.notes, load, wrong=wrong, slow_seconds=slow, goals=plan.goals
    )


def commit(folder: Path | None) -> str:
    """Return a checkout's commit hash and date, or its path if it is not a Git repository."""
    command = ["git", "log", "-1", "--format=commit %h (%cs)"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return done.stdout.strip() or str(folder)


def _size(text: Corpus) -> str:
    size = f"{text.size / MB:,.0f} MB" if text.size >= MB else f"{text.size / 1000:.0f} kB"
    return f"{size} in {text.files:,} files"
