"""`fab dashboard`: a live web page and Prometheus metrics. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
