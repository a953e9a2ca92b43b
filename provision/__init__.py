"""Turn an inventory into running hosts. Runs on the controller, except for agent/."""

from faultline_common import old_names

old_names.keep_working()
