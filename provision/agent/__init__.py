"""The agent, which runs on each host as root: it injects faults, and starts and stops programs.

The controller sends one request (protocol.py) and reads the reply (provision/connect/agent.py). The
agent must be able to heal a broken host, so it needs only the standard library and `cgroups`.
"""
