"""Convert the data of earlier releases, so that no other package has to know about them.

A host's data is converted once, by `fab provision`:

1. running_host.py heals the host's faults and makes Redis save. The host is then stopped.
2. Today's code and configuration are installed. The programs and servers get new Redis passwords,
   so that a host that misses the upgrade cannot exchange data with the others.
3. host.py converts the files and Redis.
4. The number FORMAT is written to the host's FORMAT_FILE, and the host starts.

Every conversion leaves today's data unchanged, and only replaces old data once the new data is on
the disk. A host without the number can therefore always start again from step 1.

Users' own files are never changed. They are converted whenever they are opened, by state_files.py,
runs.py, experiments.py, grades.py and map_reduce.py.

tests/data/releases/ has data that each release wrote.
"""

#: The format of a host's data, and of the requests that the host answers. Increase it in every
#: release that changes either of them.
FORMAT = 2
#: The file in a host's directory that holds its format.
FORMAT_FILE = "format"
#: The format of a host that has no such file, as in every release up to bb3db98d.
UNNUMBERED = 1
