"""Check CSV files, and divide them at record boundaries."""
