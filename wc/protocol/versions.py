"""Check that a host and its controller use the same format version.

Every host command imports this module first, so it must avoid slow imports.
"""

from __future__ import annotations

import os

#: The format version of wc.json and of host commands and their responses. Increment it only if
#: older code would misread the new format. For simple additions, use optional fields.
FORMAT = 1
#: The environment variable that holds the controller's format. Older controllers do not set it.
VARIABLE = "FAULTLINE_FORMAT"


def controller_mismatch() -> str:
    """Check that this host and the controller use the same format version.

    Return an error message, or an empty string if the versions match.
    """
    controller = os.environ.get(VARIABLE) or str(FORMAT)
    if controller == str(FORMAT):
        return ""
    return (
        f"This host uses format {FORMAT}, but the controller uses format {controller}. Nothing "
        "was changed. Switch to the newer of the two faultline versions and run `fab provision`."
    )
