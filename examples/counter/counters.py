"""Two ways to replicate a counter. Only the second one is correct.

Each replica updates its own copy without waiting for the others. From time to time, it fetches
another replica's `state` and merges it into its own. It may see the same state many times, or none
at all during a partition.
"""


class TotalCounter:
    """Keep a single total, and adopt another replica's total if it includes more updates.

    This works as long as the replicas take turns. But suppose that A and B both hold 10 when a
    partition separates them. A adds 1 twice and holds 12, while B adds 5 and holds 15. The right
    answer is 17, so picking either total loses updates. Adding the totals would count the 10 twice.

    The same thing happens on a healthy network whenever two replicas are updated between merges.
    """

    def __init__(self):
        self.state = {"updates": 0, "total": 0}

    def increment(self, amount):
        self.state["updates"] += 1
        self.state["total"] += amount

    def value(self):
        return self.state["total"]

    def merge(self, other):
        self.state = max(self.state, other, key=lambda state: (state["updates"], state["total"]))


class PNCounter:
    """Keep track of how much each replica has added (P) and subtracted (N).

    A replica increments only its own entries, and entries never shrink, so the larger of two copies
    is always the newer one. That is why decrements need a separate table. In the example above,
    merging {A: 12} with {A: 10, B: 5} gives {A: 12, B: 5}, which adds up to 17.

    Taking the maximum is commutative, associative and idempotent, so the replicas converge no
    matter how often they merge, or in what order.
    """

    def __init__(self, replica):
        self.replica = replica
        self.state = {"P": {replica: 0}, "N": {replica: 0}}

    def increment(self, amount):
        table = "P" if amount >= 0 else "N"
        self.state[table][self.replica] += abs(amount)

    def value(self):
        return sum(self.state["P"].values()) - sum(self.state["N"].values())

    def merge(self, other):
        for table, entries in self.state.items():
            for replica, count in other[table].items():
                entries[replica] = max(entries.get(replica, 0), count)
