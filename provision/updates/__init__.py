"""Change a running cluster without losing results, and check that its hosts still connect."""
