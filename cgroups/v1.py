"""The cgroup v1 backend, which sets a quota and period in the cpu hierarchy."""

from __future__ import annotations

from cgroups.hierarchy import Hierarchy, quota_and_period

QUOTA, PERIOD = "cpu.cfs_quota_us", "cpu.cfs_period_us"
NO_QUOTA = -1


class V1(Hierarchy):
    version = 1
    reserved = ("tasks", "notify_on_release")

    def limit(self, group: str) -> float | None:
        path = self.path(group)
        try:
            quota = int((path / QUOTA).read_text())
            period = int((path / PERIOD).read_text())
        except FileNotFoundError:
            return None
        return None if quota < 0 else 100 * quota / period

    def set_limit(self, group: str, percent: float | None) -> None:
        path = self.create(group)
        # Clear the old quota first. Combined with the new period, it could exceed a container's
        # limit and be rejected.
        self._write(path / QUOTA, str(NO_QUOTA))
        if percent is not None:
            quota, period = quota_and_period(percent)
            self._write(path / PERIOD, str(period))
            self._write(path / QUOTA, str(quota))

    def set_weight(self, group: str, percent: int) -> None:
        self._write(self.create(group) / "cpu.shares", str(1024 * percent // 100))
