"""Follow a job to its end, report its results, and record its run. Runs on the controller."""
