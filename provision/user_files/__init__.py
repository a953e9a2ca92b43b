"""Read and write user-specified files safely, even as root. Runs on the controller."""
