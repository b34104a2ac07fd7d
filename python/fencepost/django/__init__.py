"""Locks inside a transaction, fenced transactions and fenced tables with Django.

Add "fencepost.django" to `INSTALLED_APPS`: `flush` and `loaddata` then work on fenced tables, and a system check reads
the migrations.
"""

from fencepost.django.operations import BypassFences, FenceTable, UnfenceTable
from fencepost.django.transactions import bypass, fenced, transaction_lock

__all__ = ["BypassFences", "FenceTable", "UnfenceTable", "bypass", "fenced", "transaction_lock"]
