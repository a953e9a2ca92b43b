"""Check that a replicated counter converges on the sum of its increments.

An acknowledged increment must be counted exactly once, and an unanswered one at most once. If +5
and -1 were acknowledged and +10 timed out, every replica must end at 4, or every replica at 14.

Until the final reads, a replica may be missing any of the increments, so a read can return anything
from -1 to 15.
"""
