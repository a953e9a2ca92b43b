"""Check the calls of any data type against a model, which is a plain Python class."""
