"""A stand-in for the meter of others, because tests cannot make their machine quiet."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from faultline.experiments.background_load import Meter


class ScriptedMeter(Meter):
    """Shows these shares, one for each measurement, and then 0."""

    def __init__(self, *shares: float) -> None:
        super().__init__()
        self.left = list(shares)
        self._share = 0.0

    @property
    def share(self) -> float:
        return self._share

    def measuring(self) -> AbstractContextManager[None]:
        self._share = self.left.pop(0) if self.left else 0.0
        return nullcontext()
