"""What all commands share: results, exit codes and printing. Runs on the controller."""
