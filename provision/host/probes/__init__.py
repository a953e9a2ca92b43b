"""The shell commands and parsers with which facts.py and `fab doctor` inspect a host."""
