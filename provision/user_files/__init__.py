"""Read and write the files that users name, safely even as root. Runs on the controller."""
