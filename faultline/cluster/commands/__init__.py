"""Command declarations, including their options and help. Runs on the controller.

A single declaration defines both a `fab` task and a `faultline.Cluster` method.
"""
