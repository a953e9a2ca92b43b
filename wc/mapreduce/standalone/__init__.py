"""`python -m wc.mapreduce`, which runs a job on any engine other than a faultline cluster."""
