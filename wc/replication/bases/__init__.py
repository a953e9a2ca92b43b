"""Compact deltas into bases, and archive the deltas that were folded. Runs on hosts."""
