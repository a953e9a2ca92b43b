"""The agent, which runs as root on each host to inject faults and to start and stop programs.

The controller sends one request (protocol.py) and reads the reply (provision/connect/agent.py). The
agent has to work on broken hosts, so apart from snapshot.py it depends only on the standard library
and `cgroups`. It is in provision/ because provisioning also starts programs and heals faults.
"""
