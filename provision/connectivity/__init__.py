"""The last step of provisioning, which tests the network. It runs on the controller."""
