"""The format number by which a host checks that it understands its controller.

Every command on a host imports this module first, so it imports nothing that takes long.
"""

from __future__ import annotations

import os

#: The format of wc.json, and of the commands on hosts with their answers. It changes when a program
#: with the old number would misread the new format; mere additions are optional fields.
#: provision/host/layout.py has the controller's copy.
FORMAT = 1
#: The environment variable with the controller's number. An older controller sets none.
VARIABLE = "FAULTLINE_FORMAT"


def controller_mismatch() -> str:
    """Return an error message if the controller uses another format than this host, else ""."""
    controller = os.environ.get(VARIABLE) or str(FORMAT)
    if controller == str(FORMAT):
        return ""
    return (
        f"This host uses format {FORMAT}, but the controller uses format {controller}. Nothing "
        "was changed. Switch to the newer of the two faultline versions and run `fab provision`."
    )
