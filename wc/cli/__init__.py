"""Command lines: `python -m wc`, its request server, and the programs that administer Redis."""
