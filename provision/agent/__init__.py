"""The agent, which runs on each host as root: it injects faults, and starts and stops programs.

The controller sends one request (protocol.py) and reads the reply (provision/connect/agent.py). The
agent must heal broken hosts, so all but snapshot.py needs only the standard library and `cgroups`.
"""
