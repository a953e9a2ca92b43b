"""Where a run keeps its files.

In the sandbox, they are directly under /. A run without a sandbox has the same tree in a temporary
directory, which `ROOT_VARIABLE` names. clients/sitecustomize.py and the stand-ins in bin/ cannot
import this module, so they repeat the paths that they need.
"""

from __future__ import annotations

import os
from pathlib import Path

ROOT_VARIABLE = "FAULTLINE_RUN_ROOT"
ROOT = Path(os.environ.get(ROOT_VARIABLE, "/"))
IS_SANDBOXED = ROOT_VARIABLE not in os.environ

# These are provided before the run starts.

#: The submission as it was handed in, and the input files.
SUBMISSION = ROOT / "submission"
DATA = ROOT / "data"
#: The grader's code, and the parts of it that the submission imports and runs.
CODE = ROOT / "grader"
CLIENTS = CODE / "faultline/course/grader/sandbox/clients"
STAND_INS = CODE / "faultline/course/grader/sandbox/bin"
#: The package that the search needs, unless the submission's interpreter has it.
GREENLET = ROOT / "greenlet"

# These directories are empty when the run starts.

#: The copy of the submission that runs.
HOME = ROOT / "home/student"
#: The parent of each Redis server's directory.
REDIS = ROOT / "var/lib/redis"
TMP = ROOT / "tmp"
RUN = ROOT / "run"
ETC = ROOT / "etc"


def as_in_sandbox(text: str) -> str:
    """Rewrite the paths in a text, so that a result reads the same with or without a sandbox."""
    return text if IS_SANDBOXED else text.replace(f"{ROOT}/", "/")
