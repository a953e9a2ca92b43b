"""Clusters and clients for testing other systems from pytest. Runs on the controller."""
