"""One file for each fault command, with its `Kind` and its operation. Runs on the controller."""
