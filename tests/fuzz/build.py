"""Compile the fuzzing harnesses with libFuzzer and the sanitizers.

Some of the kernel's code only runs on other CPUs, or on inputs that are far larger than a fuzzer's.
To reach that code, each harness also has a portable build, a build with tiny buffers, and a build
that repeats its input.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
KERNEL = HERE.parent.parent / "wc" / "counts" / "native"
DICTIONARY = HERE / "words.dict"
TARGETS = ("count", "csv", "delta", "json")
PACKAGES = "clang libclang-rt-dev"
COMPILE_SECONDS = 300
FLAGS = (
    *("-std=c11", "-O1", "-g", "-Wall", "-Wextra"),
    *("-fsanitize=fuzzer,address,undefined", "-fno-sanitize-recover=all"),
)

#: Tiny values for the kernel's size constants, so that short inputs reach every limit.
SMALL = {
    "STEP": "100u",
    "WINDOW": "64u",  # must be a multiple of 64
    "BATCH": "3u",
    "FARTHEST": "6u",
    "FARTHEST_MEAN": "2u",
    "FEW_SLOTS": "8u",
    "LARGE_SLOTS": "50u",
    "FREQUENT": "2u",
    "KEPT_BYTES": "4096u",
    "MAPPED": "5000u",
    "ROUND_WORDS": "4u",
    "AHEAD": "2u",
    "RARE": "3u",
    # Force collisions by allowing only 16 hash values, until the table switches to a random seed.
    "HASH_MASK(seed)": "((seed)[0] == CANONICAL[0] ? 0xE0000001u : UINT32_MAX)",
}


@dataclass(frozen=True)
class Bug:
    """A deliberate bug, made by replacing the text ``right`` with ``wrong`` in a header file."""

    target: str
    header: str
    right: str
    wrong: str


#: Deliberate bugs, which test_fuzz.py uses to check that the fuzzers can find real mistakes.
BUGS = {
    # This bug mishandles a character that is split between two chunks of input.
    "utf-8": Bug(
        "count", "scan/text.h", "buffer + table->valid, end)", "buffer + table->end - some, end)"
    ),
    # This bug lets a search run past the spare slots at the end of the table.
    "spare": Bug("count", "table/slots.h", "(FARTHEST + BATCH + 1)", "(FARTHEST / 3)"),
    # This bug stops the insertion sort after it has moved a word by one position.
    "cluster": Bug("count", "deltas/pack.h", "at > 0 && is_before", "at == i && is_before"),
    # This bug fails to rehash long words after the table switches to a random seed.
    "mixed": Bug("count", "table/rebuild.h", "seed[0] != table->seed[0]", "seed == table->seed"),
    # When the table grows, this bug overwrites words that have not been moved yet.
    "growth": Bug("count", "table/rebuild.h", "(4 * FARTHEST)", "(FARTHEST / 3)"),
    # This bug mistakes a non-ASCII word for ASCII when it spans two scan windows.
    "runs": Bug(
        "count", "scan/text.h", "wide && !is_ascii(bytes, length)", "wide && !is_ascii(bytes, 1)"
    ),
    # This bug skips the last word in each slice of a delta.
    "slice": Bug("delta", "deltas/fold.h", "delta->next < last", "delta->next + 1 < last"),
    # This bug reads only the first byte of each count.
    "width": Bug(
        "delta",
        "deltas/delta.h",
        "delta->count_width, delta->count_width)",
        "delta->count_width, 1)",
    ),
    # This bug reads past a quote at the end of a chunk.
    "quote": Bug("csv", "csv/record.h", "parser->end - stop < 2", "parser->end - stop < 1"),
    # This bug accepts a letter after F in an escape.
    "escape": Bug("json", "json_line.h", "letter > 5", "letter > 6"),
}


class CannotFuzz(Exception):
    """A fuzzer cannot be built or run on this machine."""


@dataclass(frozen=True)
class Build:
    """One way to compile a harness.

    ``share`` is the build's relative share of the fuzzing time. ``corpus`` is the folder for its
    saved inputs. Similar builds use the same folder.
    """

    name: str
    flags: tuple[str, ...] = ()
    sizes: dict[str, str] = field(default_factory=dict)
    bug: Bug | None = None
    share: int = 3
    corpus: str = "corpus"


#: Compiler flags that select the fallback code. That code works with any byte order, and needs
#: neither SSE2 nor 128-bit integers.
PORTABLE = ("-U__SSE2__", "-U__BYTE_ORDER__", "-U__SIZEOF_INT128__")
BUILDS = (
    Build("shipped"),
    Build("portable", PORTABLE),
    Build("small", sizes=SMALL),
    Build("long", ("-DLONG_TEXT=250000",), share=1, corpus="corpus-long"),
)


def compiled(target: str, build: Build, folder: Path) -> Path:
    """Compile a target's harness into `folder`. Raises CannotFuzz."""
    if shutil.which("clang") is None:
        raise CannotFuzz(f"Cannot find clang. Run `apt-get install {PACKAGES}`.")
    folder.mkdir(parents=True, exist_ok=True)
    headers = folder / f"headers-{build.name}"
    copy_headers(headers, build.sizes, build.bug)
    fuzzer = folder / f"{target}-{build.name}"
    command = ["clang", *FLAGS, *build.flags, f"-I{headers}", f"-I{HERE}"]
    command += [str(HERE / f"{target}.c"), "-o", str(fuzzer)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=COMPILE_SECONDS, check=False
    )
    if done.returncode != 0:
        errors = done.stderr.strip()[-1000:]
        raise CannotFuzz(f"Cannot compile {target}.c. Try `apt-get install {PACKAGES}`.\n{errors}")
    return fuzzer


def copy_headers(folder: Path, sizes: dict[str, str], bug: Bug | None = None) -> None:
    """Copy the kernel's headers, changing sizes or adding a bug. Raises CannotFuzz on failure."""
    missing = set(sizes)
    for header in sorted(KERNEL.rglob("*.h")):
        text = header.read_text()
        for name, size in sizes.items():
            line = rf"(?m)^#define {re.escape(name)} .*$"
            text, found = re.subn(line, f"#define {name} {size}", text)
            missing -= {name} if found else set()
        where = header.relative_to(KERNEL)
        if bug and where.as_posix() == bug.header:
            if text.count(bug.right) != 1:
                raise CannotFuzz(
                    f"{bug.header} must contain {bug.right!r} exactly once. Update BUGS."
                )
            text = text.replace(bug.right, bug.wrong)
        copy = folder / where
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(text)
    if missing:
        names = ", ".join(sorted(missing))
        raise CannotFuzz(
            f"wc/counts/native/ no longer defines {names}. Update SMALL in {__file__}."
        )
