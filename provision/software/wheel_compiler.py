"""Read a wheel from standard input, and write a zip file of its bytecode to standard output.

    python3 wheel_compiler.py SOURCE_TIME SKIPPED

The modules' files must have the modification time SOURCE_TIME when they are installed. SKIPPED is a
regular expression for the modules to leave out. This runs on the hosts' version of Python, and may
only use the standard library.
"""

import io
import marshal
import re
import struct
import sys
import zipfile
from contextlib import suppress
from importlib.util import MAGIC_NUMBER, cache_from_source


def compile_wheel(wheel: bytes, source_time: int, skipped: str) -> bytes:
    output = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(wheel)) as sources, zipfile.ZipFile(output, "w") as compiled:
        for name in sources.namelist():
            if not name.endswith(".py") or re.search(skipped, name):
                continue

            source = sources.read(name)
            # With this header (PEP 552), Python ignores the bytecode if the source is edited.
            header = MAGIC_NUMBER + struct.pack("<III", 0, source_time, len(source))
            with suppress(SyntaxError, ValueError):  # the host reports the error on import
                code = marshal.dumps(compile(source, name, "exec", dont_inherit=True))
                member = zipfile.ZipInfo(cache_from_source(name))
                compiled.writestr(member, header + code, zipfile.ZIP_DEFLATED)
    return output.getvalue()


if __name__ == "__main__":
    sys.stdout.buffer.write(compile_wheel(sys.stdin.buffer.read(), int(sys.argv[1]), sys.argv[2]))
