"""`cluster.clients(function)`. process.py runs on the hosts, and the rest on the controller.

Each client is a process, so even its thread pools and C libraries see only its host's network.
"""
