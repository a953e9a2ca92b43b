"""Run course experiments on a temporary cluster. This package runs on the controller."""

from faultline.imports import load_packages

load_packages()
