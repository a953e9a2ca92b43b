"""Read an app, find its files and packages, load it, check it and call its functions.

app_source.py reads an app without running it, app_loader.py runs it, and loaded_app.py calls it.
"""
