"""The cluster: its hosts, jobs, faults, replicas and status. Runs on the controller.

commands/ declares each command with its options and help, and dispatch/ turns a command line or a
Python call into one of them. The other directories have the operations that the commands call.

The tools (course/, testing/ and dashboard/) are built on this package, which never imports them.
"""

from faultline.imports import load_packages

load_packages()
