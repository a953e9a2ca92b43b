"""Load the settings from config.json, or from the file given by the WC_CONFIG variable.

If the file does not exist, fall back to constants.py, which older versions of the course used.
"""

import json
import os
from pathlib import Path

_file = Path(os.environ.get("WC_CONFIG") or Path(__file__).with_name("config.json"))
if _file.exists():
    config = json.loads(_file.read_text())
else:
    import constants

    config = {name: getattr(constants, name).decode() for name in ("IN", "FNAME", "COUNT")}
