"""Compare faultline with DuckDB and ClickHouse on CSV, JSON Lines, text and exporting the result.

Sampling memory takes some CPU time, so only the first run of each case includes it.
"""

from __future__ import annotations

from functools import partial

from bench.sections.exports import export_cases
from bench.suite import systems
from bench.suite.cases import OURS, Case, Goal, Table, first_then, verify_goal
from bench.suite.corpora import JSON_TWEETS, REAL, TWEETS, Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan
from bench.suite.systems import ALL

PEERS = ["duckdb", "clickhouse"]
DUCKDB, CLICKHOUSE = (ALL[name].title for name in PEERS)
#: Each workload's name, kind of corpus, number of files, size relative to --megabytes, and the
#: system to beat, with the speedup that we aim for.
WORKLOADS = (
    ("one CSV file of tweets", TWEETS, 1, 0.354, CLICKHOUSE, 1),
    ("24 CSV files of tweets", TWEETS, 24, 0.354, CLICKHOUSE, 1),
    ("one JSON Lines file of tweets", JSON_TWEETS, 1, 0.354, DUCKDB, 1),
    ("text", REAL, 100, 1, CLICKHOUSE, 1.2),
)
#: The goals for the speed of the export and for the memory used on text, relative to ClickHouse.
EXPORT_GOAL, MEMORY_GOAL = 0.7, 1.3
#: Compact soon after the command has returned. All other settings are the defaults.
REDIS = {"compact_after": 3}
#: High enough for every case to get all of its runs.
SLOW_SECONDS = 120.0


def databases(plan: Plan) -> list[Table]:
    plan.slow_seconds = SLOW_SECONDS
    plan.peers = {name: peer for name, peer in plan.peers.items() if name in PEERS}
    clusters, tables = plan.clusters(3, redis=REDIS), []

    def measure(title: str, cases: list[Case], rival: str, target: float) -> Table:
        table = plan.measure(title, cases, OURS)
        tables.append(table)
        ours, theirs = table.seconds(OURS), table.seconds(rival)
        plan.goals.append(Goal(f"{title}: speed", ours, rival, theirs, target))
        return table

    for name, kind, files, share, rival, target in WORKLOADS:
        text = plan.corpus(files, round(plan.total * share) // files, kind)
        if kind == REAL:
            measure("export to TSV", export_cases(plan, text), CLICKHOUSE, EXPORT_GOAL)
        title = f"{name}, {text.size / MB:,.0f} MB"
        table = measure(title, _count_cases(plan, clusters, text), rival, target)
        plan.goals.append(verify_goal(table, OURS))
        if kind == REAL:
            ours, theirs = table.megabytes(OURS), table.megabytes(rival)
            plan.goals.append(
                Goal(f"{title}: memory", ours, rival, theirs, MEMORY_GOAL, is_limit=True, unit="MB")
            )
    return tables


def _count_cases(plan: Plan, clusters: dict[str, Jobs], text: Corpus) -> list[Case]:
    peers = list(plan.peers.values())
    if text.kind == JSON_TWEETS:
        peers = [peer for peer in peers if peer.title == DUCKDB]
    calls = {
        f"{prefix}{OURS}": first_then(
            partial(cluster.count_until_idle, text, verify=True, save_now=True),
            partial(cluster.count_and_verify, text),
        )
        for prefix, cluster in clusters.items()
    }
    for peer in peers:
        run = partial(systems.run, peer, text)
        calls[peer.title] = first_then(partial(run, memory=True), run)
    return [Case(system, call, text.size, text.files) for system, call in calls.items()]
