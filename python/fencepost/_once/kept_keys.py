"""Keeps the key of `once` claimed while the writes of its work are uncommitted, and then stores the outcome."""

from __future__ import annotations

from fencepost import _native
from fencepost._checks.open_transactions import Wait, Work
from fencepost._locking.keepers import Keeper, loss_of
from fencepost._runtime import process, waiting_tasks
from fencepost._runtime.logs import logger
from fencepost._runtime.native_calls import run
from fencepost.errors import Error, Lost


class KeyKeeper(Keeper):
    """Stores a result only after the commit, so that a retry never gets the result of work that was rolled back."""

    def __init__(
        self, client: _native.Client, work: Work, claim: _native.Work, payload: object, text: str | None
    ) -> None:
        super().__init__(client, [work.name], work)
        self._claim = claim
        self.payload = payload
        self.text = text

    def loss(self) -> Lost | None:
        """Return the loss of the key, after which another client may have done the work again."""
        return loss_of(self._claim)

    @classmethod
    def end_before_close(cls, client: _native.Client | None = None) -> None:
        """End the keys that a client, or by default the process, would free although their work is done.

        A client waits for its other threads and tasks, so those can still commit.
        """
        for keeper in [each for each in cls._kept.copy() if isinstance(each, cls)]:
            if client is None or (keeper.client is client and keeper.committer() in (None, *waiting_tasks.chain())):
                keeper.stop_waiting()

    def _awaits_transactions(self) -> bool:
        return super()._awaits_transactions() and not any(each.is_undone for each in self.transactions)

    def _end(self, wait: Wait | None) -> None:
        is_committed = all(each.is_committed for each in self.transactions)
        if not is_committed:
            logger.error("%s stays taken without a result, since its writes have not committed", self)
        try:
            _, problem = (wait or run)(self._claim.keep(self.text if is_committed else None))
        except Error as error:
            problem = str(error)
        if problem and is_committed:
            logger.warning("%s: %s", self, problem)


process.before_finish.append(KeyKeeper.end_before_close)
