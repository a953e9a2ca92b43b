"""Repair, merge, checkpoint and connect to the Redis replicas. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
