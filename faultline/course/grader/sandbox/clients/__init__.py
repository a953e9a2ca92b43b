"""The grader's programs that run in the submission's interpreter, which may be Python 3.8.

They may import only the standard library, redis-py and lab_contract.py.
"""
