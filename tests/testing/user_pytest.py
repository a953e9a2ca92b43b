"""The command that runs a user's example tests in a separate pytest process."""

import sys

#: A pytest command that loads only faultline's plugin, because other plugins slow down startup.
PYTEST_COMMAND = (
    *("env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1"),
    *(sys.executable, "-m", "pytest", "-p", "faultline.pytest_plugin"),
)
