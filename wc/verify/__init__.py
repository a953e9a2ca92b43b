"""Recount a job's inputs without the workers' code, and compare the results. Runs on hosts."""
