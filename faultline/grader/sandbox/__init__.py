"""Run one submission and inject its faults. Runs in the sandbox that bubblewrap.py creates.

The sandbox sees no other part of faultline. bin/ has stand-ins for the programs that solutions
call, and clients/ has the code that runs in the submission's own Python.
"""
