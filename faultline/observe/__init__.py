"""Observe a cluster with `status`, `logs`, `runs` and `timeline`. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
