"""Keep the replicas in sync using read repair and anti-entropy. Runs on hosts."""
