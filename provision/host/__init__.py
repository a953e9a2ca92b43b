"""A host's desired state (site.py) and the steps to reach it. Runs on the controller."""
