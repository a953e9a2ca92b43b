"""Run one of the project's modules in .venv, falling back to the current interpreter.

This file must work on older Python versions and without third-party packages.
"""

import os
import sys
from importlib.util import find_spec

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def run(module, *words):
    """Replace this process with `python -m MODULE WORDS...`, forwarding the script's arguments."""
    python = os.path.join(ROOT, ".venv", "bin", "python")
    if not os.path.exists(python):
        if find_spec("fabric") is None:
            sys.stderr.write("%s does not exist. Run `scripts/quickstart` first.\n" % python)  # noqa: UP031
            sys.exit(2)
        python = sys.executable
    folders = [ROOT, *filter(None, [os.environ.get("PYTHONPATH")])]
    os.environ["PYTHONPATH"] = os.pathsep.join(folders)
    os.execv(python, [python, "-m", module, *words, *sys.argv[1:]])  # noqa: S606 - needs no shell
