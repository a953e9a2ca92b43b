"""Show what a cluster does: `status`, `logs`, `runs` and `timeline`. Runs on the controller."""
