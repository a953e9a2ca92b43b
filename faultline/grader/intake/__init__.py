"""Find and unpack submissions in common layouts and formats. Runs on the controller."""
