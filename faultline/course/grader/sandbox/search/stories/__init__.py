"""Explain a schedule that fails.

step_recorder.py turns a world's events into steps, with the servers' contents from
server_snapshots.py and the formatting in redis_text.py. story.py chooses the steps to show, and
wrong_counts.py finds the one to blame.
"""
