"""The results and payloads that `once` and `transaction_once` take, and the warning for the other results."""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import functools
import json
import os
import re
import subprocess
import sys
import urllib.request
import warnings
import weakref
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
from asyncpg.pgproto import pgproto  # type: ignore[import-untyped]
from conftest import python
from test_database_cases import TABLE
from test_database_cases import bank as bank
from test_once_cases import other as other
from typing_extensions import assert_type

import fencepost
from fencepost import sql
from fencepost._once.payloads import fingerprint
from fencepost.testing import MemoryStore

Call = Callable[..., Any]

ID = "0f8fad5b-d9cb-469f-a165-70867728950e"
# The stored format. Later releases must read these texts, so never change one.
STORED: list[tuple[Any, str]] = [
    (UUID(ID), r'"0f8fad5b-d9cb-469f-a165-70867728950\u0065"'),
    (Decimal("-1.50"), r'"-1.5\u0030"'),
    (Decimal(5), r'"\u0035"'),
    (Decimal("0E-8"), r'"0E-\u0038"'),
    (Decimal("Infinity"), r'"Infinit\u0079"'),
    (date(987, 7, 1), r'"0987-07-0\u0031"'),
    (datetime(2026, 7, 1), r'"2026-07-01T00:00:0\u0030"'),
    (datetime(2026, 7, 1, 12, 0, 0, 5, timezone.utc), r'"2026-07-01T12:00:00.000005+00:0\u0030"'),
    (datetime(2026, 7, 1, 12, tzinfo=ZoneInfo("America/St_Johns")), r'"2026-07-01T12:00:00-02:3\u0030"'),
    (datetime(1800, 7, 1, tzinfo=ZoneInfo("Europe/Berlin")), r'"1800-07-01T00:00:00+00:53:2\u0038"'),
    (time(23, 59, 1), r'"23:59:0\u0031"'),
    (time(1, tzinfo=timezone(timedelta(hours=9))), r'"01:00:00+09:0\u0030"'),
]
USUAL = [value.isoformat() if isinstance(value, (date, time)) else str(value) for value, _ in STORED]


@pytest.fixture(
    params=[pytest.param(each, marks=pytest.mark.quick) for each in ("threads", "asyncio")] + ["transaction"]
)
def once(request: pytest.FixtureRequest, fencepost_store: MemoryStore) -> Call:
    locks = fencepost_store.locks
    connection: Any = request.param == "transaction" and request.getfixturevalue("other")

    def in_transaction(*arguments: Any, **options: Any) -> Any:
        with connection.transaction():
            return sql.transaction_once(connection, *arguments, **options)

    async def in_task(*arguments: Any, **options: Any) -> Any:
        return await locks.aio.once(*arguments, **options)

    def in_loop(*arguments: Any, **options: Any) -> Any:
        return asyncio.run(in_task(*arguments, **options))

    calls: dict[str, Call] = {"threads": locks.once, "asyncio": in_loop, "transaction": in_transaction}
    return calls[request.param]


def twice(once: Call, result: object, **options: Any) -> Any:
    """Returns what the first caller and a retry both get."""
    key = str(uuid4())
    first, retry = once(key, lambda: result, **options), once(key, pytest.fail, **options)
    assert repr(first) == repr(retry)
    return retry


def test_a_retry_gets_an_equal_value_of_the_same_type(once: Call) -> None:
    for (value, _), text in zip(STORED, USUAL):
        found = twice(once, value)
        assert (found, type(found), str(found)) == (value, type(value), str(value))
        nested = {"rows": [{value: [value, text]}, {text: 0.1}], f'"{text}\\u0030"': None}
        assert twice(once, nested) == nested
    assert twice(once, Decimal("NaN")).is_nan()


def test_a_subclass_comes_back_as_its_base_class(once: Call) -> None:
    found = twice(once, {"id": pgproto.UUID(ID)})["id"]
    assert (found, type(found)) == (pgproto.UUID(ID), UUID)


def test_an_hour_that_comes_twice_keeps_its_moment(once: Call) -> None:
    for fold in (0, 1):
        moment = datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
        assert twice(once, moment).timestamp() == moment.timestamp()


@pytest.mark.quick
def test_the_type_checker_knows_the_type(fencepost_store: MemoryStore) -> None:
    assert_type(fencepost_store.locks.once("a", uuid4), UUID)


def test_the_table_has_the_usual_text_for_other_readers(other: Any) -> None:
    for (value, stored), usual in zip(STORED, USUAL):
        with other.transaction(force_rollback=True):
            sql.transaction_once(other, "k", functools.partial(lambda same: same, value))
            query = "SELECT result, convert_from(result, 'UTF8')::jsonb FROM fencepost_requests"
            assert other.execute(query).fetchone() == (stored.encode(), usual)
        assert json.loads(stored, parse_float=Decimal) == usual, "this is how 0.3.0 reads a result"


def test_the_strings_of_other_writers_stay_strings(other: Any) -> None:
    tricky = [*USUAL, *(stored for _, stored in STORED), "1\\u0030", '"1', "1\0", "1\x1f", "1é", "1\x7f"]
    texts = [json.dumps(tricky, ensure_ascii=is_ascii, indent=indent) for is_ascii in (0, 1) for indent in (None, "\t")]  # type: ignore[arg-type]
    # Some serializers escape punctuation, and a person can escape anything.
    texts += [r'"1E\u002b3"', r'"12:00:00\u002B09:00"', r'"\u0031\u0032"', r'"a\"1\u0030"', r'"2026-13-0\u0031"']
    for text in texts:
        with other.transaction(force_rollback=True):
            other.execute("INSERT INTO fencepost_requests VALUES ('k', NULL, %s, 'infinity')", [text.encode()])
            assert sql.transaction_once(other, "k", pytest.fail) == json.loads(text)


def test_the_service_passes_on_the_usual_text_and_keeps_the_types(tmp_path: Path) -> None:
    url, values = f"file:{tmp_path}/locks", [value for value, _ in STORED]
    words = [os.environ["FENCEPOST_COMMAND"], "--store", url, "serve", "--listen", "127.0.0.1:0"]
    with fencepost.open(url) as locks, subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as service:
        try:
            address = next(found[0] for line in service.stderr or () if (found := re.search(r"127[\d.]+:\d+", line)))

            def post(path: str, body: str = "{}") -> str:
                request = urllib.request.Request(
                    f"http://{address}/v1/once/{path}", body.encode(), {"Content-Type": "application/json"}
                )
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                    return str(response.read().decode())

            locks.once("all", lambda: values, payload={"id": UUID(ID)})
            assert json.loads(post("all/begin", json.dumps({"payload": {"id": ID}})))["result"] == USUAL
            assert locks.once("all", pytest.fail) == values

            owner = json.loads(post("theirs/begin"))["owner"]
            post("theirs/keep", json.dumps({"owner": owner, "result": USUAL}))
            assert locks.once("theirs", pytest.fail) == USUAL
        finally:
            service.terminate()


class Size(enum.Enum):
    LARGE = "L"


@dataclasses.dataclass
class Line:
    item: UUID
    price: Decimal


class Cart(pydantic.BaseModel):
    lines: list[Line] = pydantic.Field(alias="cartLines")
    tags: set[str]
    size: Size
    card: pydantic.SecretStr = pydantic.Field(exclude=True)
    link: pydantic.HttpUrl
    until: datetime
    trace: UUID = pydantic.Field(default_factory=uuid4)
    coupons: list[str] = []

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @property
    def count(self) -> int:
        return len(self.lines)


class Receipt(pydantic.BaseModel):
    id: UUID = pydantic.Field(alias="receiptId")


REQUEST = {
    "cartLines": [{"item": ID, "price": "1.50"}],
    "tags": list("abcdefgh"),
    "size": "L",
    "card": "4242",
    "link": "http://localhost/a",
    "until": "2026-07-01T12:00:00Z",
}


def test_a_payload_matches_its_json(once: Call) -> None:
    line = Line(UUID(ID), Decimal("1.50"))
    pairs: list[tuple[object, object]] = [
        *(({value: [value]}, {text: [text]}) for (value, _), text in zip(STORED, USUAL)),
        (pgproto.UUID(ID), ID),
        (
            [line, Size.LARGE, {date(2026, 7, 2), date(2026, 7, 1)}],
            [{"item": ID, "price": "1.50"}, "L", ["2026-07-01", "2026-07-02"]],
        ),
        (Cart.model_validate(REQUEST), REQUEST),
        (pydantic.RootModel[list[int]]([1]), [1]),
    ]
    for number, (payload, same) in enumerate(pairs):
        assert once(f"k{number}", lambda: "first", payload=payload) == once(f"k{number}", pytest.fail, payload=same)

    once("cart", int, payload=Cart.model_validate(REQUEST))
    assert once("cart", pytest.fail, payload=Cart.model_validate(REQUEST)) == 0
    with pytest.raises(fencepost.Invalid, match="use a new key") as refusal:
        once("cart", pytest.fail, payload=Cart.model_validate({**REQUEST, "card": "4343"}))
    assert refusal.value.key_reused

    changed = Cart.model_validate(REQUEST)
    changed.coupons.append("first")
    with pytest.raises(fencepost.Invalid, match="use a new key"):
        once("cart", pytest.fail, payload=changed)


@pytest.mark.quick
def test_a_payload_has_the_fingerprint_of_earlier_releases() -> None:
    payload = {"set": {8, 1.5, "a", b"b", (1, 2), frozenset("yx")}, 1: [b"\xff", bytearray(b"?")], None: True, 0.5: ()}
    assert (fingerprint(payload) or b"").hex() == "b848f2b54f639f4c9ebbaef3fa153e4ec75f4a0eeb9af79b5dd2133a2c1b4891"
    for case in TABLE["payloads"]:
        as_fields = isinstance(case["payload"], dict) and dataclasses.make_dataclass("Fields", list(case["payload"]))
        assert not as_fields or (fingerprint(as_fields(**case["payload"])) or b"").hex() == case["fingerprint"]


def test_a_refused_payload_is_named_with_a_cure(once: Call) -> None:
    with pytest.raises(fencepost.Invalid, match=r"the `payload` .*JSON has no object.* has not run.*`payload=\{"):
        once("k", pytest.fail, payload={"user": object()})


class Money(Decimal):
    def __str__(self) -> str:
        return f"€{super().__str__()}"


def cycle() -> object:
    rows: list[object] = [date.min]
    rows.append(rows)
    return rows


UNFIT: dict[str, Callable[[], object]] = {
    "object": object,
    "subclass with more": lambda: [Money(1)],
    "keys with one text": lambda: {UUID(ID): 1, ID: 2},
    "number as key": lambda: {1: date.min},
    "cycle": cycle,
    "long": lambda: "x" * 300_000,
}


@pytest.mark.parametrize("kind", UNFIT)
def test_the_first_call_warns_of_a_result_that_it_cannot_store(once: Call, kind: str) -> None:
    result = UNFIT[kind]()
    with pytest.warns(fencepost.ResultWarning, match=r"`NoResult`.*`return ") as warned:
        assert [once("k", lambda: result)] == [result]
    (warning,) = warned
    assert warning.filename == __file__
    assert "once(" in Path(__file__).read_text().splitlines()[warning.lineno - 1]
    with pytest.raises(fencepost.NoResult):
        once("k", pytest.fail)


def test_work_is_not_repeated_because_its_result_raises_when_we_look_at_it(once: Call) -> None:
    dead = weakref.proxy(Line(UUID(ID), Decimal(1)))
    with pytest.warns(fencepost.ResultWarning):
        assert id(once("k", lambda: dead)) == id(dead)
    with pytest.raises(fencepost.NoResult):
        once("k", pytest.fail)


@pytest.mark.quick
def test_a_call_in_a_task_of_its_own_warns_at_the_work(fencepost_store: MemoryStore) -> None:
    async def work() -> object:
        return object()

    with pytest.warns(fencepost.ResultWarning) as warned:
        asyncio.run(fencepost_store.locks.aio.once("k", work))
    assert [(each.filename, each.lineno) for each in warned] == [(__file__, work.__code__.co_firstlineno)]


def test_the_line_that_the_warning_gives_works(once: Call) -> None:
    for result in (Line(UUID(ID), Decimal("1.50")), Receipt(receiptId=UUID(ID))):
        with pytest.warns(fencepost.ResultWarning) as warned:
            once(str(uuid4()), functools.partial(lambda same: same, result))
        (codec,) = re.findall("`codec=(.*)`", str(warned[0].message))
        assert twice(once, result, codec=eval(codec)) == result


def test_a_warning_that_is_an_error_undoes_and_repeats_nothing(once: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    reported: list[type] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda report: reported.append(report.exc_type))
    with warnings.catch_warnings():
        warnings.simplefilter("error", fencepost.ResultWarning)
        assert type(once("k", object)) is object
    assert reported == [fencepost.ResultWarning]
    with pytest.raises(fencepost.NoResult):
        once("k", pytest.fail)


def test_pytest_fails_a_test_without_a_retry_if_warnings_are_errors(tmp_path: Path) -> None:
    test = tmp_path / "test_order.py"
    test.write_text("def test_order(fencepost_store):\n    fencepost_store.locks.once('k', object)\n")
    arguments = ["-W", "error", "-p", "fencepost_pytest", "--rootdir", str(tmp_path), str(test)]
    shown = python(f"import pytest; assert pytest.main({arguments!r}) == 1").stdout
    assert "ResultWarning: the work is done" in shown
