"""Find the cluster that a command means, and keep other projects and commands from changing it."""
