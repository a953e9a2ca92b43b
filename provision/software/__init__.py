"""Build the hosts' Python environment, and install the programs that this machine lacks.

Everything but installer.py runs on the controller.
"""
