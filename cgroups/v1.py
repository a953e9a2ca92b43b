"""The cgroup v1 backend, which sets a quota and period in the cpu hierarchy."""

from __future__ import annotations

import errno
from pathlib import Path

from cgroups.hierarchy import GroupError, Hierarchy, quota_and_period

QUOTA = "cpu.cfs_quota_us"
PERIOD = "cpu.cfs_period_us"
NO_QUOTA = -1
DEFAULT_SHARES = 1024
PARENT_REMEDY = "Choose a lower limit, or raise the parent's (for example, with Docker's --cpus)."


class V1(Hierarchy):
    version = 1
    reserved = ("tasks", "notify_on_release")

    def limit(self, group: str) -> float | None:
        return _read_limit(self.path(group))

    def validate_limit(self, group: str, percent: float) -> None:
        # Limits only get stricter further down, so the nearest one is the one to report.
        for parent in self.path(group).parents:
            parent_limit = _read_limit(parent)
            if parent_limit is not None and percent > parent_limit:
                raise GroupError(
                    f"Cannot set a CPU limit of {percent:g}%, because the parent cgroup {parent} is"
                    f" limited to {parent_limit:g}% of one core. {PARENT_REMEDY}"
                )

    def set_limit(self, group: str, percent: float | None) -> None:
        if percent is not None:
            self.validate_limit(group, percent)
        path = self.create(group)

        # Clear the old quota first. Combined with the new period, it could exceed a container's
        # limit and be rejected.
        self._write(path / QUOTA, str(NO_QUOTA))
        if percent is None:
            return

        quota, period = quota_and_period(percent)
        self._write(path / PERIOD, str(period))
        try:
            self._put(path / QUOTA, str(quota))
        except OSError as error:
            message = f"Cannot set a CPU limit of {percent:g}% on {path}: {error.strerror}."
            # EINVAL means that the limit conflicts with a parent's or a child's. If the group has
            # no children, a parent must be the cause.
            if error.errno == errno.EINVAL and not self._children(path):
                message += (
                    " A parent cgroup that is not visible from this container probably has a lower"
                    f" limit. {PARENT_REMEDY}"
                )
            raise GroupError(message) from error

    def set_weight(self, group: str, percent: int) -> None:
        shares = DEFAULT_SHARES * percent // 100
        self._write(self.create(group) / "cpu.shares", str(shares))


def _read_limit(path: Path) -> float | None:
    try:
        quota = int((path / QUOTA).read_text())
        period = int((path / PERIOD).read_text())
    except FileNotFoundError:
        return None
    return None if quota < 0 else 100 * quota / period
