"""Locks and idempotency keys inside a transaction, fenced transactions and fenced tables with Django.

Add "fencepost.django" to `INSTALLED_APPS`: `flush` and `loaddata` then work on fenced tables, and a system check reads
the migrations.
"""

from fencepost.django.operations import BypassFences, FenceTable, UnfenceTable
from fencepost.django.transactions import bypass, create_once_table, fenced, transaction_lock, transaction_once

__all__ = [
    "BypassFences",
    "FenceTable",
    "UnfenceTable",
    "bypass",
    "create_once_table",
    "fenced",
    "transaction_lock",
    "transaction_once",
]
