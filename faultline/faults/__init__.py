"""Faults: targets are broken on purpose and for a limited time.

Each fault has a file in `kinds`, and `table` lists them all. One program on the target
(`faults.host`) begins a fault: it first writes a record with the healing command, then starts a
timer that will run it, and only then breaks something. So the target heals by itself, whatever
happens to the controller.
"""
