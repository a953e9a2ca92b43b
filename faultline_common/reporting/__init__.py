"""Results, exit codes and printing, shared by all commands. Runs on the controller."""
