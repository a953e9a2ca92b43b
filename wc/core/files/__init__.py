"""Paths, links and durable files. Runs on hosts and on the controller."""
