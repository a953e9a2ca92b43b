"""Start a stream, show its progress and summarize it. Runs on the controller."""
