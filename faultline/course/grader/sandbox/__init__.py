"""Run one submission and inject faults into it, inside the sandbox created by bubblewrap.py.

With --no-sandbox, no_sandbox.py runs the same code in a temporary directory instead (see paths.py).

Of the rest of faultline, only the code listed in `run_process.SHARED` is available here. bin/
contains stand-ins for the programs that submissions call, and clients/ contains the code that runs
in the submission's own interpreter. lab5/ runs lab 5, which has three hosts, and search/
runs the search.
"""
