"""Count ten copies of a text, which take longer than one copy but bring no new words."""

from __future__ import annotations

from functools import partial

from bench.harness import folder
from bench.suite import corpora
from bench.suite.cases import OURS, Case, Goal, Table
from bench.suite.plan import MB, Plan

COPIES = 10
TEXT_FILES = 100
#: The limits for the time and the peak memory of all the copies, relative to one copy.
TIME_GOAL = 11
MEMORY_GOAL = 2
#: Compact soon after the command has returned. All other settings are the defaults.
REDIS = {"compact_after": 3}


def copies(plan: Plan) -> list[Table]:
    text = plan.corpus(TEXT_FILES, plan.total // TEXT_FILES)
    repeated = corpora.linked(text, COPIES * TEXT_FILES, plan.opened.enter_context(folder()))

    cases = []
    for prefix, cluster in plan.clusters(3, redis=REDIS).items():
        for corpus in (text, repeated):
            count = partial(cluster.count_until_idle, corpus, verify=False, save_now=True)
            cases.append(
                Case(f"{prefix}{OURS}", count, corpus.size, corpus.files, corpus.size / MB)
            )
    table = plan.measure("repeating the input", cases, axis="MB of text")

    once, many = table.rows[:2]
    if not (once.error or many.error):
        limit = partial(Goal, peer="one copy", is_limit=True)
        title = f"{COPIES} copies"
        plan.goals += [
            limit(f"{title}: time", many.median, theirs=once.median, target=TIME_GOAL),
            limit(
                f"{title}: memory",
                max(many.memory) / MB,
                theirs=max(once.memory) / MB,
                target=MEMORY_GOAL,
                unit="MB",
            ),
        ]
    return [table]
