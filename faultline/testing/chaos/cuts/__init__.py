"""`scripts/cut_sets`: test every combination of blocked links. Runs on the controller."""
