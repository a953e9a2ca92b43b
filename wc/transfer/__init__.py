"""Export and save results as state files, and merge them back in. Runs on hosts."""
