"""Decide where words, records and splits begin and end. Runs on hosts."""
