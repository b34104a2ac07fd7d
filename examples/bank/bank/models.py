"""The tables. A migration fences `accounts`; its model needs no field for that."""

from datetime import datetime

from sqlalchemy import DateTime, ForeignKey
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    """The base of all models."""


class User(Base):
    """A customer."""

    __tablename__ = "users"
    name: Mapped[str] = mapped_column(primary_key=True)
    salt: Mapped[bytes]
    password_hash: Mapped[bytes]


class Login(Base):
    """The hash of a bearer token."""

    __tablename__ = "logins"
    token_hash: Mapped[bytes] = mapped_column(primary_key=True)
    user_name: Mapped[str] = mapped_column(ForeignKey("users.name"))
    expires: Mapped[datetime] = mapped_column(DateTime(timezone=True))


class Account(Base):
    """Only the holder of the lock `accounts/ID` can change it."""

    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner: Mapped[str] = mapped_column(ForeignKey("users.name"))
    balance: Mapped[int]
