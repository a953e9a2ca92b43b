"""`fab doctor`: check this machine and the hosts. Runs on the controller."""
