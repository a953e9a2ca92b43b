"""Start, stop and signal the programs that supervisord runs. Runs on hosts.

lifecycle.py decides whether a program should be running. Each of the user's programs starts through
reaper.py, launch.py and prepare.py, in that order. Those modules import no libraries, because that
would cost time and memory for every program.
"""
