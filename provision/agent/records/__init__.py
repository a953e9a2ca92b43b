"""On-disk records of a host's active and past faults. Runs on hosts."""
