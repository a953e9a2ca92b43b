"""Entry point for `python -m wc.mapreduce`, which runs an app without a faultline cluster."""

import os
import sys

# hash() must give the same result in every run, and files in the working directory must not shadow
# the modules that we import. Both are decided when Python starts, so restart it if necessary.
if __name__ == "__main__" and (os.environ.get("PYTHONHASHSEED") != "0" or not sys.flags.safe_path):
    os.environ["PYTHONHASHSEED"] = "0"
    if __file__ == os.path.abspath("wc/mapreduce/__main__.py"):
        # We are running from a checkout, which -P would hide unless it is installed.
        paths = (os.getcwd(), os.environ.get("PYTHONPATH"))
        os.environ["PYTHONPATH"] = os.pathsep.join(path for path in paths if path)
    os.execv(sys.executable, [sys.executable, "-P", *sys.orig_argv[1:]])  # noqa: S606

from faultline_common.reporting.output import handle_output_errors
from wc.mapreduce.standalone.standalone_command import main

if __name__ == "__main__":
    handle_output_errors()
    sys.exit(main())
