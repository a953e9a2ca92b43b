"""The cluster's passwords, keys and certificates. Runs on the controller.

Secrets are stored only on the hosts, and the gathered facts contain only their SHA-256 hashes. An
existing secret passes through the controller only when it must be copied or used for signing.

A shared secret is generated only if no host has it. If the hosts have different versions, the most
common one is used.
"""
