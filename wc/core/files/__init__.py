"""Helpers for paths, URLs, archives and logs, used by the controller and the hosts."""
