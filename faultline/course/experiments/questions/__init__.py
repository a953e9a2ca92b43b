"""The built-in experiments, with one module per lab. Runs on the controller."""
