"""Turn the options of the job commands into a validated request."""
