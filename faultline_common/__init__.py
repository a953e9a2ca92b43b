"""General-purpose code that the controller, the hosts and the grader's sandbox all share.

It knows nothing about clusters or word counts.
The exception is reporting/console.py, which needs rich.
"""
