"""Users and their bearer tokens, and the background work that removes old tokens."""

import asyncio
import hashlib
import secrets
from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Body, Depends, HTTPException
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from sqlalchemy import delete, func, select

import fencepost
from bank.database import new_session
from bank.models import Login, User
from fencepost.sqlalchemy import transaction_lock_async

router = APIRouter()
Text = Annotated[str, Body(pattern=r"^[!-~]{1,100}$")]


@router.post("/login")
async def log_in(name: Text, password: Text) -> str:
    """Return a token for an hour. The first login with a name creates its user."""
    token = secrets.token_urlsafe()
    async with new_session.begin() as session:
        await transaction_lock_async(session, f"users/{name}", wait=5)
        user = await session.get(User, name)
        salt = user.salt if user else secrets.token_bytes()
        hashed = await asyncio.to_thread(hashlib.scrypt, password.encode(), salt=salt, n=2**14, r=8, p=5)
        if user is None:
            session.add(User(name=name, salt=salt, password_hash=hashed))
            await session.flush()
        elif not secrets.compare_digest(hashed, user.password_hash):
            raise HTTPException(401, "wrong password")
        session.add(Login(token_hash=_hash(token), user_name=name, expires=func.now() + timedelta(hours=1)))
    return token


async def current_user(bearer: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]) -> User:
    """Load the user in a session of its own. So the endpoint has no open transaction when it takes a lock."""
    is_valid = (Login.token_hash == _hash(bearer.credentials)) & (Login.expires > func.now())
    async with new_session() as session:
        user = await session.scalar(select(User).join(Login).where(is_valid))
    if user is None:
        raise HTTPException(401, "log in first")
    return user


CurrentUser = Annotated[User, Depends(current_user)]


async def remove_old_logins(_lease: fencepost.aio.Lease) -> None:
    """Run until this worker stops leading."""
    while True:
        async with new_session.begin() as session:
            await session.execute(delete(Login).where(Login.expires <= func.now()))
        await asyncio.sleep(60)


def _hash(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
