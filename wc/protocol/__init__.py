"""The settings, replies and formats that the controller and the hosts agree on."""
