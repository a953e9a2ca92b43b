"""Find input files, and read their splits. Runs on hosts, and wherever map-reduce runs."""
