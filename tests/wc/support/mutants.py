"""Deliberate bugs in the Lua and Python code, which the random tests must catch.

If a bug goes undetected, the tests no longer exercise that code, or their checks are too weak.
"""

from __future__ import annotations

import inspect
import pkgutil
import textwrap
from dataclasses import dataclass
from typing import Any

import pytest

from wc.backends.redis import functions
from wc.errors import Unavailable


@dataclass(frozen=True)
class LuaBug:
    """A bug that replaces the only occurrence of ``old`` in the Lua library with ``new``."""

    name: str
    old: str
    new: str

    def source(self) -> str:
        return _replace_once(functions.STREAMS.source, self.old, self.new)


@dataclass(frozen=True)
class PythonBug:
    """A bug that replaces ``old`` with ``new`` in a function, given as "module:Class.name"."""

    name: str
    function: str
    old: str
    new: str
    raises: type[Exception] = AssertionError
    #: Whether the simulation needs ten seconds or more to find the bug. Such tests are `large`.
    is_elusive: bool = False

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        function = pkgutil.resolve_name(self.function)
        source = textwrap.dedent(_replace_once(inspect.getsource(function), self.old, self.new))
        namespace: dict[str, Any] = {}
        exec(source, function.__globals__, namespace)
        patch.setattr(function, "__code__", namespace[function.__name__].__code__)


def _replace_once(text: str, old: str, new: str) -> str:
    # Raise ValueError, because an AssertionError would look as if a test had caught the bug.
    if text.count(old) != 1:
        raise ValueError(f"The code has changed: expected {old!r} once, found {text.count(old)}.")
    return text.replace(old, new)


LUA = (
    LuaBug(
        "a duplicate is applied again",
        "    result[i] = not seen[seq] and redis.call('GETBIT', r.applied, seq) == 0\n",
        "    result[i] = true\n",
    ),
    LuaBug(
        "repair skips the first split",
        "    seqs[#seqs + 1] = args[i]\n    deltas[#deltas + 1] = args[i + 1]\n",
        "    if i > 2 then\n      seqs[#seqs + 1] = args[i]\n"
        "      deltas[#deltas + 1] = args[i + 1]\n    end\n",
    ),
    LuaBug(
        "retracting a compacted split does not store its counts",
        "    redis.call('HSET', r.negatives, seq, delta)\n  end\n  note_digest(",
        "  end\n  note_digest(",
    ),
    LuaBug(
        "the digest ignores the counts",
        "(origin .. '/' .. seq .. '/' .. string.sub(delta, SUM_FIRST, SUM_LAST))",
        "(origin .. '/' .. seq .. '/')",
    ),
    LuaBug(
        "the digest ignores retractions",
        "  note_digest(r, origin, mark_digest(origin, seq))\n"
        "  redis.call('SETBIT', r.retracted, seq, 1)\n",
        "  redis.call('SETBIT', r.retracted, seq, 1)\n",
    ),
    LuaBug(
        "a retraction ignores the base",
        "  if tonumber(seq) <= through then\n    if delta == '' then",
        "  if false then\n    if delta == '' then",
    ),
    LuaBug(
        "a split applied after its retraction still counts as unapplied",
        "      redis.call('HINCRBY', r.voids, origin, -1)\n    end\n    if deaths",
        "    end\n    if deaths",
    ),
    LuaBug(
        "a retracted split in a new base still counts as unapplied",
        "      if redis.call('GETBIT', r.applied, seq) == 0 then\n"
        "        redis.call('HINCRBY', r.voids, origin, -1)\n      end\n",
        "",
    ),
    LuaBug(
        "a new base undoes local retractions",
        "    redis.call('HSET', r.negatives, seq, delta)\n  end\n  redis.call('RENAME'",
        "  end\n  redis.call('RENAME'",
    ),
    LuaBug(
        "a new base does not mark its excluded splits as retracted",
        "    if redis.call('SETBIT', r.retracted, seq, 1) == 0 then",
        "    if false then",
    ),
    LuaBug(
        "a new base does not mark its splits as applied",
        "    set_up_to(r.applied, through)\n",
        "",
    ),
    LuaBug(
        "filling a bitmap misses one byte",
        "string.rep('\\255', bytes - 1)",
        "string.rep('\\255', bytes - 2)",
    ),
    LuaBug(
        "a new base adds existing splits to the digest again",
        "note_digest(r, origin, xor_hex(present, digest))",
        "note_digest(r, origin, digest)",
    ),
    LuaBug(
        "a shorter base replaces a longer one",
        "  if through < old_through or (through == old_through and excluded == old_excluded) then",
        "  if through == old_through and excluded == old_excluded then",
    ),
    LuaBug(
        "trimming deletes deltas that are not in the base",
        "    if tonumber(args[i]) <= through then\n      trimmed",
        "    if true then\n      trimmed",
    ),
    LuaBug(
        "another replica can mark an applied split as failed",
        "and not is_settled(keys[2], keys[3], args[i]) then\n      new",
        "and redis.call('GETBIT', keys[3], args[i]) == 0 then\n      new",
    ),
    LuaBug(
        "a failure from an earlier attempt is accepted",
        "    if died >= attempt and died >= known",
        "    if died >= known",
    ),
    LuaBug(
        "a worker can mark an applied split as failed",
        "  if is_settled(keys[6], keys[5], args[2]) then",
        "  if redis.call('GETBIT', keys[5], args[2]) == 1 then",
    ),
    LuaBug(
        "a takeover can mark an applied split as failed",
        "          if not is_settled(applied, retracted, seq) then",
        "          if redis.call('GETBIT', retracted, seq) == 0 then",
    ),
    LuaBug(
        "a late commit leaves the split marked as failed",
        "    if deaths then\n      redis.call('HDEL', r.dead, origin .. '/' .. seq)\n    end\n",
        "",
    ),
    LuaBug(
        "an older revision replaces a newer one",
        "elseif not known or tonumber(known) < tonumber(args[2]) then",
        "else",
    ),
    LuaBug(
        "a retracted split is requeued",
        "and not is_settled(keys[2], keys[3], args[i]) then\n      add(",
        "and redis.call('GETBIT', keys[2], args[i]) == 0 then\n      add(",
    ),
    LuaBug(
        "a split stays applied after its counts are lost",
        "not stored[seq] then\n      redis.call('SETBIT', r.applied, seq, 0)\n",
        "not stored[seq] then\n",
    ),
    LuaBug(
        "a split stays retracted after its negative counts are lost",
        "seq) == 0 then\n      redis.call('SETBIT', r.retracted, seq, 0)\n",
        "seq) == 0 then\n",
    ),
)

#: Bugs in repair, compaction and running sums. The `Histories` state machine runs this code.
PYTHON = (
    PythonBug(
        "repair does not copy retractions",
        "wc.crdt.read_repair:Repairer.run",
        "self._copy_retractions(state)",
        "pass",
    ),
    PythonBug(
        "repair only copies to one replica",
        "wc.crdt.read_repair:Repairer._state",
        "if name in self._targets",
        "if name == min(self._targets)",
    ),
    PythonBug(
        "compaction includes splits that only one replica has",
        "wc.crdt.dot_sets:foldable",
        "applied_everywhere = bitmap.intersection(",
        "applied_everywhere = bitmap.union(",
    ),
    PythonBug(
        "a running sum ignores a new base",
        "wc.crdt.merged_view:RunningSum._covers",
        "        added =",
        "        return True\n        added =",
    ),
    PythonBug(
        "a base is copied without the counts of local retractions",
        "wc.crdt.read_repair:Repairer._negatives",
        "return deltas",
        "return {}",
    ),
)

#: Bugs in the worker and the driver. Only the simulation runs this code.
PROCESSES = (
    PythonBug(
        "a worker commits a batch's counts in the wrong order",
        "wc.worker.committer:Committer.commit",
        "zip(claims, deltas, strict=True)",
        "zip(claims, deltas[::-1], strict=True)",
    ),
    PythonBug(
        "expired leases are never taken over",
        "wc.worker.claim_order:ClaimOrder._expired",
        "int(self._config.lease_seconds * 1000)",
        "10**9",
        is_elusive=True,
    ),
    PythonBug(
        "a worker crashes if a replica is unreachable",
        "wc.worker.step:Stepper._claim",
        "except Unavailable as error",
        "except Rejected as error",
        raises=Unavailable,
    ),
    PythonBug(
        "a driver publishes before all splits are counted",
        "wc.driver.convergence:Convergence.check",
        "return all_settled and all_match",
        "return all_match",
        is_elusive=True,
    ),
    PythonBug(
        "a driver does not notice that Redis has lost a finished job",
        "wc.driver.driver_daemon:Driver._is_published",
        "return status.is_published",
        "return True or status.is_published",
        is_elusive=True,
    ),
    PythonBug(
        "a running sum does not subtract retracted splits",
        "wc.crdt.merged_view:RunningSum._subtract",
        "self.tally.subtract(delta)",
        "pass",
        is_elusive=True,
    ),
    PythonBug(
        "a driver keeps the counts that it published for an earlier revision",
        "wc.driver.publisher:Publisher.publish",
        "if status.is_published",
        "if status.published",
        is_elusive=True,
    ),
    PythonBug(
        "compaction claims one more split than the base contains",
        "wc.crdt.shared_compaction:SharedCompaction._install",
        "base.through, base.excluded",
        "base.through + 1, base.excluded",
    ),
)
