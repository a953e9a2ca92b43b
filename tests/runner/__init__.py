"""Choose the tests to run on this machine, and apply the checks that all tests share."""
