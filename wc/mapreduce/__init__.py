"""Run user-defined map and reduce functions on the hosts or on another engine.

Start with job.py, which defines the tasks. A map task reads records (formats/), passes them to the
app (apps/) and sorts the pairs (map_output.py). A reduce task merges them (sorted_runs.py) and
writes rows. Tasks run on the hosts (on_cluster.py) or on an engine (standalone/ and engines/).

The engines also run a word count whose tasks use the kernel instead of an app (word_count_job.py).
Both kinds of job share their retries and working directory (base_job.py).
"""
