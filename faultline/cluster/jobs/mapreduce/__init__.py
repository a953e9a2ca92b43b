"""Run and verify map-reduce jobs on the cluster's workers. Runs on the controller."""
