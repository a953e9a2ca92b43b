"""Read-only questions about a host: its state, the progress of its jobs, and their words."""
