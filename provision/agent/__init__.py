"""The agent, which runs as root on each host to inject faults and to start and stop programs.

The controller sends one request (protocol.py) and reads the reply (provision/connect/agent.py). The
agent has to work on broken hosts, so apart from snapshot.py it needs only the standard library,
`cgroups` and `faultline_common`. It is in provision/ because provisioning also starts programs and
heals faults.
"""
