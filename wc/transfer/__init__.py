"""Export replicas to state files and merge them back in. Runs on hosts."""
