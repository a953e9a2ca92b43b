"""Gather the facts about a host. Runs on the controller."""
