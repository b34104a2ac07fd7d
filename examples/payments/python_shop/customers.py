"""Stands in for your login and your price list."""

from typing import Annotated

from fastapi import Header, HTTPException

Account = Annotated[str, Header()]
"""The signed-in account. This shop believes the header `Account`, so it listens only on the loopback interface."""

_PRICES = {"tea": 450, "coffee": 380, "cake": 725}


def price_of(item: str) -> int:
    """Return the price in cents."""
    if item not in _PRICES:
        raise HTTPException(400, "we don't sell this item")
    return _PRICES[item]
