"""Install packages into this Python's environment with uv, using pip's configuration.

    python scripts/uv_install.py CONSTRAINTS_FILE ARGUMENT...

uv installs the tests' 150 packages several times faster than pip, but it does not read pip's
settings, so this script translates them. If a setting has no translation, the script fails without
downloading anything, and scripts/setup.sh uses pip instead.
"""

import ast
import ensurepip
import os
import subprocess
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

PIP = [sys.executable, "-P", "-m", "pip"]
UV_REQUIREMENT = "uv>=0.14,<0.15"
#: The sections that apply to `pip install`, from the lowest priority to the highest.
SECTIONS = ("global", "install", ":env:")
#: The variable that replaces each of pip's settings. URLs can contain passwords, so they must not
#: be passed on the command line.
VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "constraint": "UV_CONSTRAINT",
    "cert": "SSL_CERT_FILE",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
    "retries": "UV_HTTP_RETRIES",
}
#: The settings that are lists, and the separator that uv expects in each.
SEPARATORS = {"extra-index-url": " ", "find-links": ",", "constraint": " "}
#: Settings that make no difference to what is installed in a virtual environment.
IRRELEVANT = {
    "break-system-packages",
    "disable-pip-version-check",
    "no-color",
    "no-input",
    "no-python-version-warning",
    "no-warn-script-location",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "root-user-action",
    "user",  # scripts/setup.sh turns it off
}


def pip_settings(listing: str) -> dict[str, str]:
    """Return the settings for `pip install`, given the output of `pip config list`."""
    settings = {}
    for section in SECTIONS:
        for line in listing.splitlines():
            if line.startswith(f"{section}."):
                name, _, value = line.removeprefix(f"{section}.").partition("=")
                settings[name] = ast.literal_eval(value)
    return settings


def uv_variables(settings: dict[str, str]) -> dict[str, str]:
    """Return the environment variables that make uv follow pip's settings, or exit if none do."""
    # Like pip, choose the best version from all the indexes.
    variables = {"UV_NO_CONFIG": "1", "UV_INDEX_STRATEGY": "unsafe-best-match"}
    for name, value in settings.items():
        if name in SEPARATORS:
            variables[VARIABLES[name]] = SEPARATORS[name].join(value.split())
        elif name in VARIABLES:
            variables[VARIABLES[name]] = value
        elif name == "cache-dir":
            variables["UV_CACHE_DIR"] = str(Path(value, "uv").expanduser())
        elif name == "no-cache-dir":  # pip turns off its cache even if the value is "false"
            variables["UV_NO_CACHE"] = "1"
        elif name not in IRRELEVANT:
            sys.exit(f"Cannot translate pip's {name} setting for uv. Use pip instead.")
    return variables


def unpack_pip(directory: str) -> None:
    """Unpack the pip that comes with Python. Installing it would take several seconds."""
    bundled = Path(ensurepip.__file__).with_name("_bundled")
    wheels = Path(sysconfig.get_config_var("WHEEL_PKG_DIR") or bundled)
    with ZipFile(max(wheels.glob("pip-*.whl"))) as wheel:
        wheel.extractall(directory)


def install_uv() -> dict[str, str]:
    """Install uv with pip, and return the environment variables to run it with."""
    with TemporaryDirectory() as directory:
        if not find_spec("pip"):
            unpack_pip(directory)
        # A quiet pip would list no settings.
        environment = os.environ | {"PYTHONPATH": directory, "PIP_QUIET": "0"}
        listing = subprocess.check_output([*PIP, "config", "list"], env=environment, text=True)
        variables = uv_variables(pip_settings(listing))
        options = ["--only-binary=:all:", "--disable-pip-version-check"]
        subprocess.run([*PIP, "install", *options, UV_REQUIREMENT], env=environment, check=True)
    return variables


def main() -> None:
    variables = install_uv()
    command = [sys.executable, "-P", "-m", "uv", "pip", "install", "--python", sys.executable]
    # On the command line, --constraint would replace the user's constraints.
    constraints, *arguments = sys.argv[1:]
    variables["UV_CONSTRAINT"] = f"{constraints} {variables.get('UV_CONSTRAINT', '')}".strip()
    subprocess.run([*command, *arguments], env=os.environ | variables, check=True)


if __name__ == "__main__":
    main()
