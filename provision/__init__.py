"""Turn an inventory into running hosts. Runs on the controller, except for agent/."""

import sys

from faultline_common.moved import MovedModules

sys.meta_path.append(MovedModules())  # last, so that it only handles modules that were not found
