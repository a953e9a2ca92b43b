"""Command declarations, including their options and help. Runs on the controller.

A single declaration defines both a `fab` task and a `faultline.Cluster` method. The commands are
grouped by topic in the *_commands.py modules, and decorators.py explains how to declare one.
"""
