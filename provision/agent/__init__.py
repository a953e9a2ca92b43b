"""The agent, which runs as root on each host to inject faults and to start and stop programs.

The controller starts server.py and sends it requests (see provision/connect/agent.py). It is in
provision/ because provisioning also starts programs and heals faults.

A request runs in a process that later requests reuse. It may fork or change its user, but must
leave no children, threads, open files or changed IDs behind.
"""
