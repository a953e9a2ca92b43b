"""Build the hosts' Python environment. Everything but installer.py runs on the controller."""
