"""Parse a JSON object that may be missing or damaged."""

import json
from typing import Any


def json_object(text: str | bytes) -> dict[str, Any]:
    """Parse a JSON object. Return an empty one if `text` is anything else."""
    try:
        document = json.loads(text)
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}
