"""Build the C extension. All other settings are in pyproject.toml."""

import sysconfig
from glob import glob

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

NATIVE = "wc/counts/native"
#: A free-threaded Python has no stable ABI of 3.11, and setuptools refuses the tag there.
WHEEL = {} if sysconfig.get_config_var("Py_GIL_DISABLED") else {"py_limited_api": "cp311"}


class BuildForAllPythons(build_ext):
    """Name the file as every Python expects. Python 3.15 would add the platform to the name."""

    def get_ext_filename(self, fullname: str) -> str:
        return f"{fullname.replace('.', '/')}.abi3.so"


setup(
    cmdclass={"build_ext": BuildForAllPythons},
    options={"bdist_wheel": WHEEL},
    ext_modules=[
        Extension(
            "wc.counts._kernel",
            [f"{NATIVE}/_kernel.c"],
            include_dirs=[NATIVE],
            depends=glob(f"{NATIVE}/**/*.h", recursive=True),
            # One build for Python 3.11 and all later ones.
            py_limited_api=True,
            define_macros=[("Py_LIMITED_API", "0x030B0000")],
            extra_compile_args=["-std=c11", "-O3", "-fvisibility=hidden"],
            optional=True,
        )
    ],
)
