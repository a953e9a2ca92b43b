"""The formats of a job's input and output: records, rows and output directories."""
