"""The roles that a host can have, each with its own steps and template values.

As in Ansible, a role has everything about one subject. provision/host/site.py chooses a host's
roles, and runs their steps in order. For example, a host of a `replication = "wait"` cluster has:

    BaseRole            packages, directories, the disk, the Python environment and wc.json
    WordCountRole       the word count's directories, and its passwords for Redis
    SentinelRole        a Redis server, and the Sentinel beside it
    PlaintextRole       no certificates
    UserProgramsRole    the inventory's [[programs]], if there are any
    SupervisordRole     supervisord, which runs the programs of all the other roles

A step is a generator that compares the host's facts with the desired state, and yields actions.
"""
