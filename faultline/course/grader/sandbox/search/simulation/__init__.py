"""Run a submission's processes inside one Python process, in a repeatable order.

- simulated_processes.py forks and kills processes. Each has its own globals (private_state.py) and
  IDs (identities.py), and stdlib_patches.py connects the standard library to them.
- scheduler.py and clock.py provide threads and time. redis_clock.c makes Redis follow that time.
- servers.py controls the real servers. A submission reaches them through simulated_sockets.py and
  redis_protocol.py.
"""
