"""Find, read and render the files in a user's project, which is the inventory's directory."""

import os
import re
import shlex
import stat
import traceback
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import jinja2

from faultline_common.files import archive
from provision.agent.programs.copied_files import MODE, SourceFile, checksum
from provision.host.diffs import scrambled
from provision.host.operations import PreconditionError
from provision.inventory.schema import Host, Inventory

#: How a shell command refers to the program's working directory, such as "$HOME/" or "${PWD}/".
WORK_FOLDER_PREFIX = re.compile(r"^\$\{?(HOME|PWD)\}?/")
BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class ProjectFiles:
    """The project of an inventory. Each file is only read once, however many hosts get it."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        self.folder = inventory.path.parent
        self._trees: dict[tuple[str, ...], dict[str, SourceFile]] = {}
        self._templates = jinja2.Environment(  # noqa: S701 - configuration files, not HTML
            loader=jinja2.FunctionLoader(self._load_template),
            undefined=jinja2.StrictUndefined,
            keep_trailing_newline=True,
            trim_blocks=True,
        )

    def read_all(self, names: Iterable[str]) -> dict[str, SourceFile]:
        """Return some files and directories, with everything in them, by their relative paths.

        Raises PreconditionError if a file is missing, unreadable or outside the project, if a
        symlink forms a loop, or if the files exceed the size limit.
        """
        key = tuple(names)
        try:
            if key not in self._trees:
                tree = archive.read(key, self.folder, "inventory")
                self._trees[key] = {member[0]: source_file(*member) for member in tree}
        except (archive.ArchiveError, OSError) as error:
            raise PreconditionError(str(error)) from None
        return dict(self._trees[key])

    def read(self, name: str) -> SourceFile:
        if (self.folder / name).is_dir():
            raise PreconditionError(f"{self.folder / name} is a directory, not a file.")
        return self.read_all([name])[os.path.normpath(name)]

    def _load_template(self, name: str) -> tuple[str, str, None]:
        return str(self.read(name).content, "utf-8-sig"), str(self.folder / name), None

    def render(self, name: str, host: Host, extra: Mapping[str, Any]) -> SourceFile:
        """Render a template for a host. If a secret affects the result, only its owner may read it.

        Raises PreconditionError, with the file and the line, if the template has an error.
        """
        mode = self.read(name).version[MODE]
        values = self._values(host) | dict(extra)
        try:
            template = self._templates.get_template(name)
            text = template.render(values)
        except Exception as error:  # an expression can raise anything
            place = place_of(error, self.folder / name)
            hint = " Define it in [vars]." if str(error).endswith("is undefined") else ""
            reason = str(error).removesuffix(".")
            raise PreconditionError(f"{place}, for {host.name}: {reason}.{hint}") from None

        # Searching the text would miss a secret that the template has encoded.
        try:
            is_secret = template.render(scrambled(values, set())) != text
        except Exception:
            is_secret = True
        if is_secret:
            mode &= stat.S_IRWXU
        return source_file(name.removesuffix(".j2"), mode, text.encode())

    def _values(self, host: Host) -> dict[str, Any]:
        hosts = {member.name: self._attributes(member) for member in self.inventory.hosts}
        programs = self.inventory.programs
        groups = {program.name: [hosts[name] for name in program.hosts] for program in programs}
        facts = {"host": hosts[host.name], "hosts": list(hosts.values()), "groups": groups}
        return self.inventory.variables_of(host) | facts

    def _attributes(self, host: Host) -> dict[str, Any]:
        return {
            "name": host.name,
            "address": host.address,
            "vars": self.inventory.variables_of(host),
            "path": self.inventory.folder(host),
            "user": self.inventory.worker_user,
        }


def place_of(error: BaseException, file: Path) -> str:
    """Return the file and line at which an error arose, in `file` or a template that it uses."""
    place = str(file)
    for frame in traceback.extract_tb(error.__traceback__):
        is_template = not frame.filename.endswith((".py", ">"))
        if is_template or frame.filename == str(file):
            place = f"{frame.filename}, line {frame.lineno}"
    return place


def source_file(name: str, mode: int, content: bytes) -> SourceFile:
    """Describe a file to copy. A script that was saved on Windows is converted, so that it runs."""
    is_script = content.startswith((b"#!", BYTE_ORDER_MARK + b"#!")) or name.endswith(".sh")
    if is_script and not stat.S_ISDIR(mode):
        mode |= stat.S_IXUSR
        content = content.removeprefix(BYTE_ORDER_MARK)
        first_line, _, _ = content.partition(b"\n")
        if first_line.endswith(b"\r"):
            content = content.replace(b"\r\n", b"\n")
    return SourceFile([checksum(content), len(content), mode], content)


def is_private(file: SourceFile) -> bool:
    """Return True if only its owner may read a file, which suggests that it holds a secret."""
    return not file.version[MODE] & (stat.S_IRGRP | stat.S_IROTH)


def named_files(
    words: Iterable[str], folder: Path, work_folder: str, rendered: Collection[str] = ()
) -> list[str]:
    """Return the files in `folder`, or among the `rendered` ones, that some arguments mention.

    An argument can also name a file by its path in `work_folder`, where the program runs.
    """
    files = []
    for word in words:
        for candidate in _possible_file_names(word):
            path = os.path.normpath(candidate.removeprefix(f"{work_folder}/"))
            if path in rendered or (not os.path.isabs(path) and os.path.isfile(folder / path)):
                files.append(path)
    return files


def _possible_file_names(word: str) -> Iterator[str]:
    """Yield every part of a command-line argument that could be a file name.

    For example, "cat a.txt --config=b.ini,c.ini" yields a.txt, b.ini and c.ini, among others.
    """
    yield word
    _, _, option_value = word.partition("=")
    yield option_value

    for part in _split_argument(word):
        relative_path = WORK_FOLDER_PREFIX.sub("", part)
        yield from _possible_file_names(relative_path)


def _split_argument(word: str) -> list[str]:
    """Return the distinct parts of an argument that is a shell command or a list such as "a,b".

    Every part is shorter than the argument, so repeated splitting comes to an end.
    """
    parts = _shell_words(word)
    is_single_word = parts == [word]
    if is_single_word:
        parts = re.split("[=,:@]", word)

    shorter_parts = [part for part in parts if 0 < len(part) < len(word)]
    return list(dict.fromkeys(shorter_parts))


def _shell_words(text: str) -> list[str]:
    """Split text into words and operators as a shell would, or at whitespace if that fails."""
    lexer = shlex.shlex(text, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        return list(lexer)
    except ValueError:  # an unclosed quote means this is not a shell command
        return text.split()
