"""An alias of mrds.py for older versions of the course, in which Redis required a password."""

import mrds


class MyRedis(mrds.MyRedis):
    password = "pass"
