"""Limit CPU usage with cgroup v1 or v2, with or without systemd, falling back to signals.

This package runs on hosts before every program starts, so it does not import psutil, which would
slow that down.

Groups are named CLUSTER/HOST/PROGRAM and live under `faultline-CLUSTER`, which marks them as ours.
With cgroup v2 and systemd, that is the cgroup of one of our units (see delegation.py).

A limit applies to a group rather than a process, so it survives restarts. The supervisor starts
each built-in program through `python -m cgroups exec`, which joins the group before any of the
program's code runs. The reaper does the same for a user's program.
"""
