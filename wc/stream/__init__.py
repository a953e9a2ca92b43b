"""Host-side code that sends a stream's files on schedule and measures their latency."""
