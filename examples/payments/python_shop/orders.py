"""The endpoint, which commits an order before it charges for it."""

import math
from typing import Annotated
from urllib.parse import quote
from uuid import UUID

from fastapi import APIRouter, Form, Header, HTTPException, Request
from fastapi.responses import JSONResponse

import fencepost
from fencepost.sql import transaction_once_async
from python_shop.customers import Account, price_of
from python_shop.settlement import settle

router = APIRouter()

SentKey = Annotated[str, Header(alias="Idempotency-Key", pattern="^[!-~]{1,100}$")]
STATUSES = {"paid": 200, "pending": 202, "declined": 402}


@router.post("/orders")
async def place_order(request: Request, account: Account, sent: SentKey, item: Annotated[str, Form()]) -> JSONResponse:
    """Commit a pending order, once for each key, and only then charge for it."""
    pool = request.state.pool
    key = f"order/{quote(account, safe='')}/{sent}"  # two customers may send the same key
    fields = {"item": item}  # not the raw body, because a form gets a new boundary at each retry
    is_replay = True

    async def record() -> UUID:
        nonlocal is_replay
        is_replay = False
        insert = "INSERT INTO orders (account, item, amount) VALUES ($1, $2, $3) RETURNING id"
        order_id: UUID = await tx.fetchval(insert, account, item, price_of(item))
        return order_id

    try:
        async with pool.acquire() as tx, tx.transaction():
            order_id = await transaction_once_async(tx, key, record, payload=fields, wait=10, keep_for=math.inf)
    except fencepost.Error as error:
        if error.http_status is None:
            raise
        raise HTTPException(error.http_status) from error

    state = await settle(pool, order_id)
    headers = {"Idempotent-Replayed": "true"} if is_replay else {}
    return JSONResponse({"order": str(order_id), "state": state}, STATUSES[state], headers)
