"""Start, stop and signal the programs that supervisord runs. Runs on hosts.

lifecycle.py decides whether a program should be running. Each of the user's programs starts through
reaper.py, whose child runs prepare.py. Neither imports any libraries, because that would cost time
and memory for every program.
"""
