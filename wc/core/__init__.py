"""Configuration and shared utilities for hosts. The controller also imports some of them."""
