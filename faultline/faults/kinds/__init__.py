"""The kinds of faults, each with its `Kind` and its operation. Runs on the controller."""
