"""Run one submission and inject faults into it, inside the sandbox created by bubblewrap.py.

Of the rest of faultline, only the code listed in `bubblewrap.SHARED` is available here. bin/
contains stand-ins for the programs that submissions call, and clients/ contains the code that runs
in the submission's own interpreter. lab5/ runs lab 5, which has three hosts, and search/
runs the search.
"""
