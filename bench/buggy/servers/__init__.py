"""The servers under test. This package is copied to the hosts."""
