"""Put splits into the queue, including those of hosts that are unreachable. Runs on hosts."""
