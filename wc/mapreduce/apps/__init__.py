"""Read an app, find its files and packages, load it, check it and call its functions."""
