"""Keep the replicas equal, by read repair and anti-entropy. Runs on hosts."""
