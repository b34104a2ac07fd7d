"""The tasks of Celery."""

from celery import shared_task
from django.db import OperationalError

import fencepost
from sales import payments

# After these errors, the same call can succeed. `CommitUnknown` belongs here only because each call is safe to repeat.
TRY_AGAIN = (fencepost.Busy, fencepost.CommitUnknown, fencepost.Lost, fencepost.Stale, fencepost.Unavailable)


@shared_task(
    acks_late=True,
    reject_on_worker_lost=True,
    autoretry_for=(*TRY_AGAIN, OperationalError),  # an outage of the database must not drop the order either
    retry_backoff=True,
    max_retries=None,
)
def pay(order_id: int) -> None:
    """Pay an order. The broker may deliver the task twice, and the order's state keeps it from being paid twice."""
    payments.pay(order_id)
