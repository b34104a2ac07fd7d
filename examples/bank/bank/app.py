"""The application, its background leader, and the responses to the errors of locks."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import fencepost
from bank import accounts, logins
from bank.database import engine, locks


@contextlib.asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    """Of all workers, one leads. It campaigns again after a loss or an outage, and resigns when it stops."""
    leading = asyncio.create_task(locks.aio.lead("janitor", logins.remove_old_logins))
    yield
    leading.cancel()
    await asyncio.wait([leading])
    await engine.dispose()


app = FastAPI(lifespan=lifespan)
app.include_router(logins.router)
app.include_router(accounts.router)


@app.exception_handler(fencepost.Error)
async def explain(_request: Request, error: fencepost.Error) -> JSONResponse:
    """Ask for a retry. After `CommitUnknown`, the key keeps it from moving money twice."""
    if error.http_status:  # the key is in use, or was sent with another request
        return JSONResponse({"detail": str(error)}, error.http_status)
    if isinstance(error, fencepost.MissingRow):
        return JSONResponse({"detail": f"{error.lock} does not exist"}, 404)
    rolled_back = (fencepost.Busy, fencepost.Lost, fencepost.Stale, fencepost.Unavailable)
    if isinstance(error, (*rolled_back, fencepost.CommitUnknown)):
        return JSONResponse({"detail": "send the same request again"}, 503)
    raise error
