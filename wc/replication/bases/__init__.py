"""Compact per-split counts into totals and archive the originals. Runs on hosts."""
