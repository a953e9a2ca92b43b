"""`scripts/cut_sets`: try every way to cut the links between hosts. Runs on the controller."""
