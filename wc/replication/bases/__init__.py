"""Compact per-split counts into summed bases and archive the originals. Runs on hosts."""
