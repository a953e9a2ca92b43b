"""Clusters and clients for testing other systems from pytest. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
