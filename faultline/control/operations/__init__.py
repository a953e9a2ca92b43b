"""The operations of commands: checked values in, a `Result` out (provision/result.py)."""
