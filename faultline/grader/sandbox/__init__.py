"""Run one submission and inject faults into it, inside the sandbox created by bubblewrap.py.

The rest of faultline is not available here. bin/ contains stand-ins for the programs that
submissions call, and clients/ contains the code that runs in the submission's own interpreter.
"""
