"""Build the Python environment that hosts get. Runs on the controller, except for installer.py."""
