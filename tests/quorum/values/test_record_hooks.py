"""A start generates the serializers of each class once."""

from __future__ import annotations

from dataclasses import dataclass
from unittest.mock import Mock

from quorum._values import cattrs_types


@dataclass
class Address:
    city: str


@dataclass
class Parcel:
    sender: Address
    stops: dict[str, Address]


@dataclass
class Team:
    lead: Person


@dataclass
class Person:
    teams: tuple[Team, ...]


def generated_classes(monkeypatch, *kinds):
    """Return the classes for which the last of these types has generated a serializer."""
    generate = Mock(wraps=vars(cattrs_types)["make_dict_unstructure_fn"])
    monkeypatch.setattr(cattrs_types, "make_dict_unstructure_fn", generate)
    converter = cattrs_types.Converter()
    for kind in kinds:
        generate.reset_mock()
        converter.get_unstructure_hook(kind, cache_result=False)
    return [call.args[0] for call in generate.call_args_list]


def test_the_hooks_of_a_nested_class_are_generated_once(monkeypatch):
    """The registry has hundreds of such places."""
    assert [Parcel] == generated_classes(monkeypatch, Address, Parcel)


def test_the_hooks_of_a_recursive_class_do_not_depend_on_generation_order(monkeypatch):
    """Servers encounter their classes in different orders."""
    assert Person in generated_classes(monkeypatch, Team, Person)
