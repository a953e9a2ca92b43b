"""Observe a cluster with `status`, `logs`, `runs` and `timeline`. Runs on the controller."""
