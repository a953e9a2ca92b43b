"""Find word, record and split boundaries in text. Runs on hosts."""
