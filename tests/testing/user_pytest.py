"""How to start pytest for a user's tests."""

import sys

#: Loads only faultline's plugin, because the other installed plugins slow down start-up.
PYTEST_COMMAND = (
    *("env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1"),
    *(sys.executable, "-m", "pytest", "-p", "faultline.pytest_plugin"),
)
