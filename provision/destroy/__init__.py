"""`fab destroy`: remove what provisioning created. Runs on the controller."""
