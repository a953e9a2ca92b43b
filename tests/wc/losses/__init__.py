"""A Redis dies at the worst moments, or loses what it had: every count is exact all the same.

test_moments       the only one is killed at each moment of a job, or has no memory left
test_one_of_three  back at an older checkpoint, or empty; a full disk, a damaged file, answers that
                   are errors; all three at once
test_again         killed again and again for the length of a job
test_host_disk     what a power cut or a full disk leaves of a host's own files
"""
