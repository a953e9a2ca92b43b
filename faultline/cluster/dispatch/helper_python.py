"""Start Python for one of faultline's helper processes, out of reach of the caller's tools.

A debugger such as debugpy or PyCharm's follows every Python that its program starts, and adds
threads that connect back to it. A helper would then be unable to join a user namespace, and its
forks could not reach the debugger from a host's network. coverage.py would make each helper leave a
data file behind, even after the report has been written.
"""

import sys

#: The environment variables that make coverage.py and pytest-cov start in every Python process.
COVERAGE_VARIABLES = "COVERAGE_PROCESS_START COVERAGE_PROCESS_CONFIG COV_CORE_SOURCE"
#: Use this in place of `python -P`. Debuggers do not follow a command that starts with a shell.
HELPER_PYTHON = (
    *("/bin/sh", "-c", f'unset {COVERAGE_VARIABLES}; exec "$@"', "sh"),
    *(sys.executable, "-P"),
    # Newer Python versions warn when a multithreaded process forks, as it does to enter the
    # user's namespaces. The user may have turned warnings into errors.
    *("-W", "ignore::DeprecationWarning"),
)
