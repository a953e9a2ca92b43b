"""Print results and choose exit codes for the Redis and Raft admin programs."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from wc.backends.api import Unavailable
from wc.core import config as configuration
from wc.core.config import Config


def run_admin_action(path: Path, action: Callable[[Config], dict[str, Any]]) -> int:
    """Run ``action`` with the configuration at ``path``, print its result and return an exit code.

    The result is printed as JSON, and errors go to standard error. The exit code is 0 on success, 1
    if Redis is unreachable or rejects a command, and 2 if the configuration is invalid.
    """
    try:
        answer = action(configuration.load(path))
    except configuration.ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    except Unavailable as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(answer))
    return 0
