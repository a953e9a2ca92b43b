"""Turn a command line or a Python call into a command. Runs on the controller."""
