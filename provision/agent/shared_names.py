"""Names that provisioning and the agent must agree on."""

#: The supervisord group for workers that only run while a stream needs them.
EXTRA_WORKERS = "extra-workers"
#: The directories that are stored on a host's dedicated disk.
ON_DISK = ("redis", "sentinel", "jobs", "programs")
