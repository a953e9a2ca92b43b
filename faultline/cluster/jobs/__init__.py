"""Start, revise, list and delete jobs, streams and map-reduce jobs. Runs on the controller."""
