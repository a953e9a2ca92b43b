"""The worker, which runs on each host to claim splits, count them and commit the results."""
