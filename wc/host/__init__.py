"""What every program on a host needs: its configuration, its logs and its files."""
