"""A replicated word counter that stays exact through retries, crashes and partitions.

Each *job* has one counter, and divides its input into *splits*. This package stores the splits'
word counts on several independent Redis servers, the *replicas*, and reconciles them. It does not
know where the counts come from.

Theory
------

Incrementing a total is not safe to retry, and two totals cannot be merged, because nothing says
which splits they share. A replica therefore stores the counts of each split separately.

Every split has a permanent ID called a *dot*, such as h1/2. It consists of the host that is
responsible for the split (its *origin*) and a sequence number (*seq*), which starts at 1. The
split's counts are its *delta*. A replica keeps two sets:

- P, the *applied* dots, each with its delta.
- N, the *retracted* dots.

The counter's value is the sum of the deltas that are in P but not in N. Two states merge by taking
the union of each set. Union is commutative, associative and idempotent, so replicas that have
received the same dots have the same value, whatever the order or the number of deliveries.

The caller must follow one rule: a dot that is not retracted always stands for the same text. To
replace a file, retract its dots and give the new version new ones.

This is a PN-counter (Shapiro, Preguiça, Baquero and Zawirski, A comprehensive study of Convergent
and Commutative Replicated Data Types, 2011) with one actor per split, which sends changes rather
than whole states (Almeida, Shoker and Baquero, Delta State Replicated Data Types, 2018).

Operations
----------

A *commit* sends a dot and its delta to every reachable replica. Each replica atomically checks P,
and stores the delta only if the dot is new. This check is why nothing is counted twice. A cluster's
workers use the same Lua function, `merge`, in a call that also removes the split from their queue.

A *retraction* adds a dot to N. The dot stays in P, so a late commit cannot bring its counts back.

*Read repair* compares the replicas' sets, and merges into each replica what it lacks. Each replica
also keeps a *digest*, the XOR of a hash of every entry in P and N, which makes it cheap to tell
whether they differ.

*Compaction* saves memory by replacing an origin's deltas 1 to n with their sum, the *base*. The
dots stay in P, so duplicates are still recognized. A base is only ever replaced as a whole, never
added to another base. The deltas move to an *archive* on disk, because retracting a compacted dot
requires its delta. The replica stores that delta as a *negative*, which readers subtract until the
next compaction leaves the dot out of the base.

Example
-------

Two replicas, on opposite sides of a partition, both have h1/1. Each side then counts h2/1. Only the
left side sees the retraction of h1/1, and only the right side counts h3/1:

    >>> from wc.crdt.pn_counter import Dot, apply, retract
    >>> a = apply(Dot("h1", 1), {"the": 2})
    >>> b = apply(Dot("h2", 1), {"the": 1})
    >>> c = apply(Dot("h3", 1), {"the": 4})
    >>> left = a.merge(b).merge(retract(Dot("h1", 1)))
    >>> right = a.merge(b).merge(c)
    >>> left.value(), right.value()
    ({'the': 1}, {'the': 7})

The right answer is 1 + 4, which is neither the sum nor the maximum of these totals. Repair copies
h3/1 to the left and the retraction to the right:

    >>> left.merge(right).value(), right.merge(left).merge(left).value()
    ({'the': 5}, {'the': 5})

tests/wc/crdt/test_three_servers.py does the same with real Redis servers.

Reading order
-------------

1. pn_counter.py: the model above.
2. lua/schema.lua, lua/merge.lua: the keys, and the merge as Redis runs it.
3. dot_sets.py, store.py: one replica, from Python.
4. replicated_counter.py: committing and retracting on all replicas.
5. compaction.py, lua/compaction.lua, delta_archive.py, shared_compaction.py: bases.
6. read_repair.py, disputes.py: making the replicas agree.
7. merged_view.py: reading the value.
8. state_file.py, state_export.py, file_replica.py: a replica in a file.
9. lua/removal.lua, damaged_counts.py: recovering from lost or corrupt counts.
10. metadata_repair.py, lua/metadata.lua, status.py: knowing when the count is complete.
11. comparison.py, repair_figures.py: who lacks what, for the reports.

The remaining modules are small helpers. Deltas are encoded and added up by wc/counts/. Calls to
`hold_points.at` do nothing except let a test pause the process.
"""
