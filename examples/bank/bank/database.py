"""The connections. PostgreSQL has both the data and the locks."""

import os

from sqlalchemy import make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

import fencepost

URL = os.environ["DATABASE_URL"]

engine = create_async_engine(make_url(URL).set(drivername="postgresql+asyncpg", query={}))
new_session = async_sessionmaker(engine, expire_on_commit=False)
locks = fencepost.open(URL, fenced=True, lazy=True)
