"""Verify a job on its hosts by recounting the input and comparing every word.

It has its own code for expanding patterns, splitting files, handling compressed streams, choosing
encodings, parsing CSV and JSON, tokenizing and counting. Apart from Python's libraries (including
the decompressors) and helpers for error messages, it shares the following with the code that it
checks:

- The job specification and manifests (wc/jobs/), which determine the files to count, which of them
  have a byte order mark, and how often a stream sent each input. The list of inputs that a stream
  dropped comes from the replica.
- wc/inputs/storage.py, which downloads remote files and reads file sizes and versions.
- wc/inputs/listing.py, which lists the entries of a remote directory.
- faultline_common/files/user_paths.py, which tells wildcards from escaped characters.
- wc/text/unicode_14.py, which lists the characters in Unicode 14.0.

A bug in these shared parts could go undetected. The counts under test are read through the regular
code (ResultStore, View and the counting kernel).
"""
