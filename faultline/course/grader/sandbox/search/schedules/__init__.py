"""Choose the schedules to try.

search_strategies.py says which schedules each test tries, and schedule_shrinking.py simplifies one
that fails. The other modules each generate one kind of schedule, with the help of scripts.py.
"""
