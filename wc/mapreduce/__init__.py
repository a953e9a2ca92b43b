"""Run user-defined map and reduce functions (see app.py) on the hosts or on another engine."""
