"""The definition and command for each kind of fault. Runs on the controller."""
