"""Charges for an order and records the outcome, for the endpoint and for the job that finishes what it has left."""

import logging
import os
from uuid import UUID

from asyncpg import Pool  # type: ignore[import-untyped]
from httpx2 import AsyncClient, HTTPError

import fencepost

provider = AsyncClient(base_url=os.environ["PROVIDER_URL"], timeout=30)

# The provider forgets a key after 24 hours, and would then charge again.
READ = "SELECT *, created_at < now() - interval '20 hours' AS is_too_old FROM orders WHERE id = $1"
# Of all who settle an order, only the first one changes it and writes the ledger.
FINISH = """
    WITH finished AS (UPDATE orders SET state = $2 WHERE id = $1 AND state = 'pending' RETURNING *)
    INSERT INTO ledger SELECT id, amount FROM finished WHERE state = 'paid'"""


async def settle(pool: Pool, order_id: UUID) -> str:
    """Charge for an order if it is pending, and return its state. This is safe to repeat, even concurrently."""
    order = await pool.fetchrow(READ, order_id)
    if order["state"] != "pending":
        return str(order["state"])
    if order["is_too_old"]:
        logging.error("order %s is too old to charge; look it up at the provider", order_id)
        return "pending"

    state = await charge(order["account"], order["amount"], key=str(order_id))
    if state != "pending":
        await pool.execute(FINISH, order_id, state)
    return state


async def charge(account: str, amount: int, key: str) -> str:
    """Ask the provider. Only its refusal declines an order, since after any other error the money may have moved."""
    payment = {"account": account, "amount": amount}
    try:
        response = await provider.post("/charges", json=payment, headers={"Idempotency-Key": key})
        if response.status_code == 402:
            return "declined"
        response.raise_for_status()
    except HTTPError as error:
        logging.warning("the charge for order %s has no outcome yet: %r", key, error)
        return "pending"
    return "paid"


# A younger order probably still has its request.
LEFT_BEHIND = "SELECT id FROM orders WHERE state = 'pending' AND created_at < now() - interval '1 minute'"


async def settle_on_schedule(locks: fencepost.Locks, pool: Pool, cron: str = "* * * * *") -> None:
    """Finish the orders that are left behind. Run this as a task in every replica, and cancel it to stop."""

    async def settle_all(_lease: object) -> None:
        states = [await settle(pool, order["id"]) for order in await pool.fetch(LEFT_BEHIND)]
        if "pending" in states:  # a failed run raises the job's alert
            raise RuntimeError(f"orders that are still pending: {states.count('pending')}; the log names them")

    await locks.aio.schedule("settle-orders", cron, settle_all, ttl=10)
