"""Record histories of client operations and check them for consistency violations.

This package does not depend on a cluster, so it runs both on the controller and in clients.
"""

from faultline.imports import load_packages

load_packages(("provision", "cgroups"))  # the system under test may have a wc.py
