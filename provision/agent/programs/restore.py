"""Make a program's directory usable for a fault's command. Runs as the program's user.

    python -m provision.agent.programs.restore DIRECTORY INBOX SHIPMENT

A fault may delete or lock the directory that holds its own scripts. This gives the user access to
the directory again, and puts back the files in SHIPMENT that are missing or empty. Other files keep
their contents, because the program or the fault may have changed them on purpose.
"""

import os
import sys
from pathlib import Path

from faultline_common.files import atomic_file
from provision.agent.programs import copied_files, prepare
from provision.agent.programs.copied_files import SourceFile


def main(directory: str, inbox: str, shipment_file: str) -> None:
    work_folder = Path(directory)
    work_folder.mkdir(mode=0o700, exist_ok=True)
    copied_files.unlock(work_folder)

    files = copied_files.load(shipment_file).files
    if not os.listdir(work_folder):
        files = {prepare.WAS_EMPTY: SourceFile([0, 0, 0o600], b""), **files}

    for name, file in files.items():
        copied_files.unlock(*(work_folder / parent for parent in reversed(Path(name).parents)))
        path = work_folder / name
        if not path.exists() or (file.content and not path.stat().st_size):
            copied_files.copy(file, str(path), Path(inbox))
            atomic_file.sync(path)
        elif rights := copied_files.lost_rights(path.stat().st_mode, file.version):
            path.chmod(path.stat().st_mode | rights)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (OSError, ValueError) as error:
        sys.exit(f"Cannot restore the program's files: {error}")
