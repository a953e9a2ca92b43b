"""Settings for older versions of the course, used only if there is no config.json."""

LOGFILE = "/tmp/wc.log"
DATA_PATH = "data/*.txt"
N_WORKERS = 4

IN = b"files"
FNAME = b"fname"
COUNT = b"count"
