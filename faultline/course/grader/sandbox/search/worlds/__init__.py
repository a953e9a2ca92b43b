"""Carry out a schedule, and check the counts.

- world.py carries out the actions, and reports the events in world_events.py. Its subclasses are in
  single_server_world.py (lab 2), recovery_world.py (lab 4) and replicated_world.py (lab 5).
- process_runner.py gives the processes turns, and simulated_network.py delivers or loses their
  commands.
- crashing_server.py and crashing_network.py let Redis crash in lab 4.
"""
