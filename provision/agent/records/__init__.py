"""What a host writes down about its faults: the active ones and their history. Runs on hosts."""
