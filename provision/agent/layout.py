"""Names that provisioning and the agent must agree on."""

#: supervisord's group of the workers that run only while a stream needs them.
EXTRA_WORKERS = "extra-workers"
#: The folders that a host's own disk holds.
ON_DISK = ("redis", "sentinel", "jobs", "programs")
