"""Send a stream's files on schedule, and measure their latency. Runs on hosts."""
