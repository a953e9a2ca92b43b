"""Count words and sum their counts, in C or in Python. Runs on hosts."""
