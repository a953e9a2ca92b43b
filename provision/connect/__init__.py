"""Reach hosts by SSH, in namespaces or as plain processes. Runs on the controller."""
