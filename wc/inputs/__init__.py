"""Find input files and read their splits. Used on hosts and by all map-reduce engines."""
