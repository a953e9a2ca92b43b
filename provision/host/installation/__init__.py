"""What the roles install on a host, and what the machine must offer first."""
