"""Play several runs at once, each on its own copy of a local cluster.

A run spends most of its time waiting for timeouts, so a machine can carry several. Start reading at
pool.py, which hands out the runs. Each cluster is driven by a fork of the caller (worker.py), in
which the inventory's name refers to that copy. machine_load.py decides how many copies may be busy,
and doubts.py decides which results may be the fault of the others.
"""
