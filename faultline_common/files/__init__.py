"""Read, write, lock and name files safely."""
