"""Turn an inventory into running hosts. Runs on the controller, except for agent/."""
