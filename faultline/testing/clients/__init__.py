"""Implementation of `cluster.clients()`.

process.py runs on the hosts, and the other modules run on the controller. Each client is a separate
process, so even its thread pools and C libraries are confined to its host's network.
"""
