"""What a command has stored can be saved and read, or else the operator learns of it at once."""

from collections import defaultdict, deque
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from time import monotonic, sleep
from types import GenericAlias
from typing import Any, Literal
from uuid import UUID

import pytest
from pydantic import BaseModel

from benchmarks.raft.cluster import free_ports
from quorum import Replicated, SnapshotFailed, blocking, command
from quorum.cli.app import main
from quorum.metrics import ServerCollector
from quorum.objects.commands import CommandMethod
from quorum.objects.object_graph import DEPTH_MAX, difference


class Colour(Enum):
    RED = "red"


@dataclass
class Order:
    total: Decimal


@dataclass
class GiftOrder(Order):
    greeting: str


class Model(BaseModel):
    count: int


@dataclass
class Shop:
    __release__ = "1"
    orders: list[Order] = field(default_factory=list)

    @command
    def place(self, prices: list[Decimal]) -> None:
        self.orders.append(Order(sum(prices)))  # type: ignore[arg-type]

    @command
    def place_badly(self, *, supported: bool) -> None:
        self.orders.append(Order(0.5 if supported else object()))  # type: ignore[arg-type]

    @command
    def drop_last(self) -> None:
        self.orders.pop()

    def listing(self) -> list[Order]:
        return self.orders


class ShopWithRepair(Shop):
    __release__ = "2"

    @command
    def repair(self) -> None:
        self.orders.pop()


NO_DECIMAL: Any = None
VALUES = [
    *(None, 0, True, 0.5, "red", b"x", Decimal("1.50"), Colour.RED, UUID(int=1), timedelta(1)),
    *(date(2030, 1, 1), datetime(2030, 1, 1, tzinfo=UTC), Model.model_construct(count=0.5)),
    *([1, "a"], (1, None), {"a", "b"}, {1: (2,)}, deque([0.5], 3), defaultdict(list, a=[0.5])),
    *(Order(NO_DECIMAL), GiftOrder(Decimal(1), "hi"), {"total": 1}),
]
ANNOTATIONS = [
    *(int, float, bool, str, Decimal, datetime, Colour, Literal["a"], Order, Model, Any),
    *(list[int], set[str], tuple[int, int], dict[str, int], Order | None, int | list[str] | Order),
]


@pytest.mark.parametrize("annotation", ANNOTATIONS, ids=str)
def test_each_supported_value_is_kept_under_each_annotation(annotation, monkeypatch):
    """It survives a snapshot with the same digest, and reaches a client."""
    monkeypatch.setattr("quorum.objects.commands._COLUMNS_BYTES_MIN", 0)
    fields = [("values", GenericAlias(list, annotation), field(default_factory=list))]
    kind = make_dataclass("Holder", fields, bases=(Shop,))

    def whole(_self): ...

    whole.__annotations__["return"] = kind
    one, other, query = Replicated(kind()), Replicated(kind()), CommandMethod(whole, "whole")
    for value in VALUES:
        one.state.values = [value]
        other.restore(one.snapshot())
        assert difference(one.state, other.state, DEPTH_MAX) is None
        assert one.state_digest() == other.state_digest()
        answer = query.client_result(query.encode_answer(one.state))
        assert difference(one.state, answer, DEPTH_MAX) is None


def test_the_order_of_a_set_in_a_list_field_is_not_compared():
    """Equal sets have different orders on different servers."""
    fields = [("values", list[int], field(default_factory=list))]
    kind = make_dataclass("Holder", fields, bases=(Shop,))
    one, other = Replicated(kind()), Replicated(kind())
    one.state.values, other.state.values = {0, 8}, {8, 0}
    assert one.state_digest() == other.state_digest()


def wait_until(condition):
    deadline = monotonic() + 60
    while not condition():
        assert monotonic() < deadline
        sleep(0.05)


@pytest.fixture
def three_servers(tmp_path):
    members = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}

    @contextmanager
    def run(kind):
        with ExitStack() as stack:
            servers = [
                stack.enter_context(
                    blocking.serve(
                        kind(),
                        name=name,
                        members=members,
                        cluster="shop",
                        directory=tmp_path / name,
                    )
                ).server
                for name in members
            ]
            wait_until(lambda: all(each.leader for each in servers))
            yield servers, stack.enter_context(blocking.connect(members["a"])), members["a"]

    return run


def not_saved(servers):
    metrics = (each for server in servers for each in ServerCollector(server).collect())
    return sum(each.samples[0].value for each in metrics if each.name == "quorum_state_not_saved")


@pytest.mark.long
def test_an_empty_sum_and_a_float_survive_in_a_decimal_field(three_servers, tmp_path):
    """Backups go on, and the next release reads the values."""
    with three_servers(Shop) as (_, shop, _):
        shop.do(Shop.place, [])
        shop.do(Shop.place_badly, supported=True)
        shop.backup(tmp_path / "backup")
    with three_servers(make_dataclass("Next", [("new", int, 0)], bases=(Shop,))) as (_, shop, _):
        assert [repr(each.total) for each in shop.read(Shop.listing)] == ["0", "0.5"]
        shop.backup(tmp_path / "backup")


@pytest.mark.long
@pytest.mark.parametrize("needs_new_code", [False, True])
def test_a_state_that_cannot_be_saved_is_shown_and_repaired(
    three_servers, tmp_path, capsys, needs_new_code
):
    """No snapshot is due. The operator then does what the message says."""
    with ExitStack() as stack:
        servers, shop, address = stack.enter_context(three_servers(Shop))
        shop.do(Shop.place, [Decimal(1)])
        shop.do(Shop.place_badly, supported=False)
        wait_until(lambda: not_saved(servers) == 3)
        assert main(["status", address]) == 1
        assert capsys.readouterr().out.count("its field `orders`") == 3
        with pytest.raises(SnapshotFailed, match="delete it with a command"):
            shop.backup(tmp_path / "backup")
        if needs_new_code:
            stack.close()
            assert not any(main(["accept", str(tmp_path / name)]) for name in "abc")
            servers, shop, _ = stack.enter_context(three_servers(ShopWithRepair))
        shop.do(ShopWithRepair.repair if needs_new_code else Shop.drop_last)
        wait_until(lambda: not not_saved(servers) and main(["status", address]) == 0)
        shop.backup(tmp_path / "backup")
        assert shop.read(Shop.listing) == [Order(Decimal(1))]
