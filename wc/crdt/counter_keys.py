"""The names of a counter's Redis keys. See lua/schema.lua for what each key contains."""


class CounterKeys:
    """The keys that all origins share are attributes, and methods return those of one origin."""

    def __init__(self, job: str) -> None:
        self._tag = "{" + job + "}"
        self.digest = self._key("digest")
        self.voids = self._key("voids")
        self.bases = self._key("bases")
        self.archived = self._key("archived")
        self.manifest = self._key("manifest")
        self.files = self._key("files")
        self.dead = self._key("dead")
        self.stats = self._key("stats")
        self.errors = self._key("errors")
        self.counts = self._key("counts")
        self.published = self._key("published")
        self.extent = self._key("extent")

    def _key(self, *parts: str) -> str:
        return ":".join((self._tag, *parts))

    def applied(self, origin: str) -> str:
        return self._key("applied", origin)

    def retracted(self, origin: str) -> str:
        return self._key("retracted", origin)

    def deltas(self, origin: str) -> str:
        return self._key("deltas", origin)

    def negatives(self, origin: str) -> str:
        return self._key("negatives", origin)

    def taken(self, origin: str) -> str:
        return self._key("taken", origin)

    def base(self, origin: str) -> str:
        return self._key("base", origin)

    def results(self, origin: str) -> list[str]:
        """Return an origin's keys, in the same order as RESULTS in lua/schema.lua."""
        return [
            self.applied(origin),
            self.retracted(origin),
            self.deltas(origin),
            self.negatives(origin),
            self.taken(origin),
            self.base(origin),
            self.bases,
            self.voids,
            self.digest,
            self.dead,
        ]

    def staged(self, origin: str) -> str:
        """Return the key that holds a new base during the transaction that installs it."""
        return self._key("staged", origin)
