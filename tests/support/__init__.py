"""Clusters, processes, users and browsers for the tests of every package."""
