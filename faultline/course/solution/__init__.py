"""Run a student's solution of the course labs in place of faultline's own word count.

The commands need four things from a word count: to add files, to tell which files a replica has,
to read its counts, and to repair. host/ gets them from a solution, through the calls that the
grader makes. It reports a replica in the same form as our own hosts do, so `status`, the dashboard
and the metrics work for both. word_count.py has the operations behind the other commands.
"""
