"""The backend of replication = "wait", in which Sentinel elects the primary. Runs on hosts."""
