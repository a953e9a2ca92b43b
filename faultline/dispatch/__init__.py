"""Dispatch command lines and Python calls to commands. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
