"""Dispatch command lines and Python calls to commands. Runs on the controller."""
