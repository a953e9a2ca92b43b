"""A fake meter for background load. It is needed because a test cannot control the real load."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from faultline.course.experiments.background_load import Meter


class ScriptedMeter(Meter):
    """Reports the given CPU shares, one for each measurement, and 0 after that."""

    def __init__(self, *shares: float) -> None:
        super().__init__("unused")
        self.left = list(shares)
        self._share = 0.0

    @property
    def share(self) -> float:
        return self._share

    def measuring(self) -> AbstractContextManager[None]:
        self._share = self.left.pop(0) if self.left else 0.0
        return nullcontext()
