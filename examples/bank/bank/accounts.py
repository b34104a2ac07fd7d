"""The endpoints for accounts."""

from typing import Annotated

from fastapi import APIRouter, Body, Header, HTTPException
from sqlalchemy import func, select

from bank.database import locks, new_session
from bank.logins import CurrentUser
from bank.models import Account
from fencepost.sqlalchemy import bypass_async, fenced_async, transaction_lock_async, transaction_once_async

router = APIRouter()


@router.get("/accounts")
async def balances(user: CurrentUser) -> dict[int, int]:
    """Return the balance of each account of the user."""
    async with new_session() as session:
        return {each.id: each.balance for each in await session.scalars(select(Account).filter_by(owner=user.name))}


@router.post("/accounts")
async def open_account(user: CurrentUser) -> int:
    """Open an account with a gift of 100. Without the lock, parallel requests would all pass the count."""
    async with new_session.begin() as session:
        await transaction_lock_async(session, f"users/{user.name}", wait=5)
        if await session.scalar(select(func.count()).where(Account.owner == user.name)) == 3:
            raise HTTPException(409, "a user can have three accounts")
        async with bypass_async(session):  # the table is fenced, and the new row has no lock yet
            session.add(account := Account(owner=user.name, balance=100))
    return account.id


Number = Annotated[int, Body(gt=0, lt=2**31)]  # a negative amount would take money from the payee
Key = Annotated[str, Header(alias="Idempotency-Key", pattern="^[!-~]{1,100}$")]


@router.post("/transfers")
async def transfer(user: CurrentUser, key: Key, source: Number, target: Number, amount: Number) -> None:
    """Move money, once for each key of the paying account. The block commits, and then the locks end."""
    rows = {f"accounts/{each}": select(Account).filter_by(id=each) for each in (source, target)}
    async with new_session() as session, fenced_async(session, locks.aio.several(rows, wait=30), rows):
        payer = await session.get_one(Account, source)
        payee = await session.get_one(Account, target)
        if payer.owner != user.name:
            raise HTTPException(403, "this is not your account")

        async def move() -> None:
            if payer.balance < amount:
                raise HTTPException(409, "the balance is too low")
            payer.balance -= amount
            payee.balance += amount

        await transaction_once_async(session, f"transfer/{source}/{key}", move, payload=[target, amount])
