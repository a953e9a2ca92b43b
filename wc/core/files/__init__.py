"""Helpers for paths, URLs and durable files, used by both hosts and the controller."""
