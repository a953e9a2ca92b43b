"""Run a student's solution of the course labs in place of faultline's own word count.

solution_word_count.py implements the `WordCount` protocol that the cluster's commands use. It
needs four things from a solution: to add files, to tell which files a replica has, to read its
counts, and to repair. It sends requests for them (host/requests.py) to the drivers in host/,
which make the same calls as the grader.
"""
