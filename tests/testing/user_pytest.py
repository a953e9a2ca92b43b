"""The command that runs a user's example tests in a separate pytest process."""

import sys

import faultline
from tests.support.environments import preinstall

#: A pytest command that loads only faultline's plugin and this module. Other plugins would slow
#: down startup.
PYTEST_COMMAND = (
    *("env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1"),
    *(sys.executable, "-m", "pytest", "-p", "faultline.pytest_plugin", "-p", __name__),
)


def pytest_configure():
    """Give the user's clusters a ready-made Python environment, like all other test clusters."""
    provision = faultline.Cluster.provision

    def preinstall_and_provision(self):
        preinstall(self._inventory)
        return provision(self)

    faultline.Cluster.provision = preinstall_and_provision
