"""Follow a job's progress, report its results and record the run. Runs on the controller."""
