"""A file for each fault: its kinds, its commands on a target, and its operation."""
