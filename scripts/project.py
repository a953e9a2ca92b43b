"""Run one of the project's modules in .venv, falling back to the current interpreter.

This file must work on older Python versions and without third-party packages.
"""

import os
import runpy
import sys
from importlib.util import find_spec

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def run(module, *words):
    """Replace this process with one that runs `module` with `words` and our own arguments."""
    python = os.path.join(ROOT, ".venv", "bin", "python")
    if not os.path.exists(python):
        if find_spec("fabric") is None:
            sys.stderr.write("%s does not exist. Run `scripts/quickstart` first.\n" % python)  # noqa: UP031
            sys.exit(2)
        python = sys.executable
    os.execv(python, [python, __file__, module, *words, *sys.argv[1:]])  # noqa: S606 - needs no shell


if __name__ == "__main__":
    # Unlike `python -m`, this keeps a user's files from shadowing the modules that we import.
    sys.path.insert(0, ROOT)
    from faultline.imports import installed_first

    sys.path[:] = installed_first()
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
