"""`fab chaos`: inject random faults during a job, and check the result. Runs on the controller."""

from faultline.imports import load_packages

load_packages()
