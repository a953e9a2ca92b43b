"""A client for running word count commands on hosts. Runs on the controller."""
