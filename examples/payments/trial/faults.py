"""The steps of the trial.

Each fault strikes while the provider withholds its reply to a charge, which is the worst moment: the money has moved,
and the shop doesn't know it yet. So the outcome doesn't depend on luck. The crowd adds faults at random moments.
"""

import signal

from trial.customers import Answer, Order
from trial.shop import Shop
from trial.waiting import PATIENCE_SECONDS, TrialError, wait_until


def duplicates(shop: Shop) -> None:
    """Customers send the same order to both replicas at once."""
    with shop.crowd("duplicates"):
        orders = [Order(replica.port(), "impatient") for replica in shop.replicas * 3]
        answers = [order.answer() for order in orders]
    _expect("the statuses of the duplicates", {answer.status for answer in answers}, {200})
    _expect("the answers without a replay's header", sum(not answer.is_replay for answer in answers), 1)

    port = shop.replicas[0].port()
    _expect("another item with the same key", Order(port, "impatient", "cake").answer().status, 422)
    for key in ("", "x" * 600, "a b"):
        _expect("an invalid key", Order(port, "careless", key=key).answer().status, 400, 422)
    _expect("an unknown item", Order(port, "careless", "rum").answer().status, 400)
    for account, key in (("ann", "2/3"), ("ann/2", "3")):
        _expect("an account with a slash", Order(port, account, key=key).answer(), Answer(200))


def rolling_restart(shop: Shop) -> None:
    """Each replica gets TERM while it charges a customer who has hung up."""
    for number in range(len(shop.replicas)):
        account = f"deployed-{number}"
        with shop.crowd(f"restart-{number}"):
            with shop.provider.withholding(account):
                replica = shop.replicas.pop(0)
                shop.begin_charge(replica, account).hang_up()
                replica.process.terminate()
            shop.add_replica()
            replica.process.wait(PATIENCE_SECONDS)


def kill_and_freeze(shop: Shop) -> None:
    """One replica gets kill -9 during a charge, and the other freezes as it finishes that order and charges another."""
    killed, frozen = shop.replicas
    with shop.crowd("kill"), shop.provider.withholding("killed"):
        shop.begin_charge(killed, "killed")
        shop.replicas.remove(killed)
        killed.kill()

    with shop.crowd("freeze"):
        try:
            with shop.provider.withholding("killed", "frozen"):
                shop.age_orders("1 minute")
                is_left_behind = bool(shop.pending("killed"))
                wait_until(
                    "the job takes the order up", lambda: shop.provider.calls["killed"] > 1 or not is_left_behind
                )
                order = shop.begin_charge(frozen, "frozen")
                frozen.process.send_signal(signal.SIGSTOP)
            shop.add_replica()
            shop.age_orders("1 minute")
            wait_until("another replica has taken over", lambda: not (shop.pending("killed") or shop.pending("frozen")))
        finally:
            frozen.process.send_signal(signal.SIGCONT)
        # It is 202 if the freeze has outlasted the timeout of the charge.
        _expect("the customer of the frozen replica", order.answer().status, 200, 202)


def database_restart(shop: Shop) -> None:
    """PostgreSQL crashes during a charge, and comes back when the customer has had an error."""
    with shop.crowd("database"):
        with shop.provider.withholding("stranded"):
            order = shop.begin_charge(shop.replicas[0], "stranded")
            shop.postgres.crash()
        order.answer()
        shop.postgres.start()


def provider_outage(shop: Shop) -> None:
    """The provider fails for two customers who never retry, and the job finishes all that is pending."""
    shop.provider.failing |= {"unlucky", "unlucky-and-broke"}
    for account in shop.provider.failing:
        _order_until_provider_is_asked(shop, account)
    shop.provider.failing.clear()

    def is_finished() -> bool:
        shop.age_orders("1 minute")
        return not shop.pending()

    wait_until("no order is pending", is_finished)


def forgotten_key(shop: Shop) -> None:
    """An order stays pending for longer than the provider remembers its key, so it has to be reported instead."""
    shop.provider.failing.add("forgotten")
    _order_until_provider_is_asked(shop, "forgotten")
    shop.age_orders("24 hours")
    failed_runs = shop.log().count("still pending")
    if order_ids := shop.pending("forgotten"):
        wait_until("the job names the order", lambda: f"{order_ids[0]} is too old" in shop.log())
        wait_until("the job's run fails", lambda: shop.log().count("still pending") > failed_runs)
        shop.provider.failing.clear()
        _expect("the late retry", Order(shop.replicas[0].port(), "forgotten").answer().status, 202)
        _expect("the charge for the old order", shop.provider.charged["forgotten"], 0)


STEPS = [duplicates, rolling_restart, kill_and_freeze, database_restart, provider_outage, forgotten_key]


def _order_until_provider_is_asked(shop: Shop, account: str) -> None:
    """Just after the restart of PostgreSQL, an order can fail on a broken connection before it gets that far."""

    def attempt() -> bool:
        Order(shop.replicas[0].port(), account).answer()
        return shop.provider.calls[account] > 0

    wait_until(f"the provider has the charge of {account}", attempt)


def _expect(what: str, actual: object, *expected: object) -> None:
    if actual not in expected:
        raise TrialError(f"{what}: expected {' or '.join(map(str, expected))}, and got {actual}")
