"""Read and check inventory.toml. Runs on the controller."""
