"""Export a replica to a state file, and merge such files. Runs on hosts."""
