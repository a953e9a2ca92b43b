"""Connectors for SSH, network namespace and plain-process hosts. Runs on the controller."""
