"""Check sets and counters, which only have to be eventually consistent.

Both follow one specification. There must be one *choice* of the updates that took effect, which has
all the acknowledged updates, none of the failed ones, and any of the unanswered ones, such that:

- every read shows a part of the choice, made up of updates that had started before the read ended;
- every reader's final read shows the whole choice.

For example, if +5 and -1 were acknowledged and +10 timed out, a counter must end at 4 on every
replica, or at 14 on every replica. If it ends at 4, an earlier read may have returned 0, 5, -1 or
4, but not 15.

An unanswered update can take effect at any time, even between two final reads. If that would
explain why they differ, the verdict is unknown rather than invalid.

tests/history/convergence/specification.py implements the specification by brute force.
"""
