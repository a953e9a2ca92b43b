"""Read an app, find its files and packages, and turn its source into functions."""
