"""Generate the reference pages from the code. Run it with `scripts/docs --generate`.

The pages are committed as plain Markdown, so that they read the same on GitHub and in the site. A
page marks each generated region with two comments, which neither of them shows:

    <!-- generate: settings redis -->
    ...
    <!-- end generated -->

The first word selects a function from `GENERATORS` in __main__.py, and any further words are its
arguments. Each function yields blocks of Markdown, such as headings, paragraphs and lists.

Commands are described by their help, and classes by their docstrings. Settings and the keys of
results are described by the `#:` comments above them, and each one must have such a comment.

The output must not depend on the machine or on the version of Python, because a test compares it
with the committed pages. That rules out argparse's formatting and the `repr` of annotations.
"""
