"""The steps of provisioning, in order. A brief report names them instead of listing each action."""

from provision.host.operations import Step
from provision.host.supervisord.supervision import REDIS

SYSTEM_PACKAGES = Step("system packages", changes_machine=True)
PORTS_AND_USERS = Step("ports and users", is_routine=True)
DIRECTORIES = Step("directories", is_routine=True)
REDIS_RAFT = Step("RedisRaft")
PYTHON_ENVIRONMENT = Step("Python environment", is_routine=True)
SECRETS = Step("secrets", is_routine=True)
CERTIFICATES = Step("certificates", is_routine=True)
CONFIGURATION = Step("configuration")
DATA_FILES = Step("data files")
DISK = Step("disk")
USER_STEPS = Step("your steps")
SUPERVISORD = Step("supervisord")
REDIS_FUNCTIONS = Step("Redis functions", follows_restart_of=REDIS)
