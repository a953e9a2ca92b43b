"""Small helpers that every process can use.

They live here because `cgroups` is the only package that the controller, the agent, the word count
and the grader's sandbox can all import. They need only the standard library.
"""
