"""Read and write the user's own files on the controller."""
