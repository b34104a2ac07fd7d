"""The wrong way, for the trial to catch. It charges first, so a crash leaves a charge that only a retry would book."""

from typing import Annotated
from urllib.parse import quote

from fastapi import APIRouter, Form, HTTPException, Request
from fastapi.responses import JSONResponse

import fencepost
from fencepost.sql import transaction_once_async
from python_shop.customers import Account, price_of
from python_shop.orders import STATUSES, SentKey
from python_shop.settlement import FINISH, charge

router = APIRouter()


@router.post("/orders")
async def charge_first(request: Request, account: Account, sent: SentKey, item: Annotated[str, Form()]) -> JSONResponse:
    """Charge once, and then record the order once. Don't copy this."""
    key = f"payment/{quote(account, safe='')}/{sent}"
    headers = {"Idempotent-Replayed": "true"}

    async def work() -> str:
        headers.clear()
        state = await charge(account, price_of(item), key)
        if state == "pending":
            raise HTTPException(503)

        async def record() -> str:
            insert = "INSERT INTO orders (account, item, amount) VALUES ($1, $2, $3) RETURNING id"
            await tx.execute(FINISH, await tx.fetchval(insert, account, item, price_of(item)), state)
            return state

        async with request.state.pool.acquire() as tx, tx.transaction():
            return await transaction_once_async(tx, key, record, wait=10)

    try:
        state = await request.state.locks.aio.once(key, work, payload=item, wait=10, ttl=10)
    except fencepost.Error as error:
        raise HTTPException(error.http_status or 500) from error
    return JSONResponse({"state": state}, STATUSES[state], headers)
