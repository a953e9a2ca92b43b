"""Helpers for paths, URLs and durable files, used by the controller and the hosts."""
