"""Command lines: `python -m wc`, its fork server, and the programs that administer Redis."""
