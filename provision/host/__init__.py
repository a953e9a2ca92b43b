"""The wanted state of one host (site.py), and the steps that lead there. Runs on the controller."""
