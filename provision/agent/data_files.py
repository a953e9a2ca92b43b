"""Look for the word count's data on a host's disk, when the word count cannot be asked."""

from pathlib import Path
from typing import TypedDict

from provision.agent.protocol import Request, RequestError


class DataFiles(TypedDict):
    """What the names of a host's files reveal. They do not show whether anything is intact."""

    jobs: list[str]
    has_redis_files: bool


class ListDataFiles(Request[DataFiles]):
    """List the jobs that have a directory or a saved result, and look for Redis's data."""

    def run(self, folder: str) -> DataFiles:
        jobs = Path(folder, "jobs")
        if jobs.is_symlink() and not jobs.is_dir():
            raise RequestError("failed", "Its disk is not mounted.")

        started = {path.parent.name for path in jobs.glob("[!.]*/spec.json")}
        saved = {path.stem for path in jobs.glob(".results/*.sqlite")}
        redis_paths = Path(folder, "redis").rglob("*")
        has_redis_files = any(path.is_file() for path in redis_paths)
        return DataFiles(jobs=sorted(started | saved), has_redis_files=has_redis_files)
