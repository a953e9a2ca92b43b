"""The index of commands, with their options and help. Runs on the controller.

Each command is declared once, for `fab` and as a method of `faultline.Cluster`. Commands that are
built from other commands, such as `chaos`, are declared one layer up, in faultline/studies.py.
"""
