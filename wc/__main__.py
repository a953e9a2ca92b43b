"""Entry point for `python -m wc`."""

import os
import sys

#: These commands run a map-reduce app, which needs the same hash seed as the app's tasks.
RUN_AN_APP = {"check-app", "expect-output"}

if __name__ == "__main__":
    if RUN_AN_APP.intersection(sys.argv[1:2]) and os.environ.get("PYTHONHASHSEED") != "0":
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606

    from wc.cli.main import main

    sys.exit(main())
