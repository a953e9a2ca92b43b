"""Pace, batch and overlap work. Runs on hosts."""
