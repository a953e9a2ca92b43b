"""Run a job on any engine other than a faultline cluster, as `python -m wc.mapreduce` does."""
