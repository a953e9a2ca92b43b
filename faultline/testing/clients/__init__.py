"""Implementation of `cluster.clients()`.

Each client is a separate process, so even its thread pools and C libraries are confined to its
host's network. Start reading at block.py, which runs in the test's process. client_process.py runs
on the hosts, and calls back to the test through channel.py.

Clients are forked from a clean process (fork_server.py), and receive a snapshot of the test's
values (globals_snapshot.py). A fork of the test would be simpler, but it would inherit connections
from outside the host, and thread pools without their threads.
"""
