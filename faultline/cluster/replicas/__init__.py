"""Repair, merge, checkpoint and connect to the Redis replicas. Runs on the controller."""
