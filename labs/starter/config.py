"""Load the settings from config.json, or from the file given by the WC_CONFIG variable."""

import json
import os
from pathlib import Path

_file = Path(os.environ.get("WC_CONFIG") or Path(__file__).with_name("config.json"))
config = json.loads(_file.read_text())
