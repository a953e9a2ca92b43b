"""Configuration and small shared parts. Runs on hosts, and the controller imports some of it."""
