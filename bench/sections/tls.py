"""Measure the cost of TLS by running the same jobs on clusters with and without it."""

from __future__ import annotations

from bench.suite import jobs
from bench.suite.cases import OURS, Table
from bench.suite.corpora import ZIPF
from bench.suite.plan import MB, Plan, job


def tls(plan: Plan) -> list[Table]:
    text = plan.corpus(100, plan.total // 100, ZIPF)
    cases = [
        job(name, plan.opened.enter_context(jobs.replicas(3, redis={"tls": is_on})), text)
        for name, is_on in ((OURS, False), (f"{OURS} with TLS", True))
    ]
    return [plan.measure(f"count {text.size / MB:,.0f} MB on 3 hosts", cases, OURS)]
