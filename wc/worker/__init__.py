"""The worker, which claims a split, counts it and commits the counts. Runs on hosts."""
