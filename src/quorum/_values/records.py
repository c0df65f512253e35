"""The types and defaults of the fields of attrs classes, dataclasses, TypedDicts and models."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from types import MemberDescriptorType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Generic,
    Literal,
    NewType,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

import attrs
import cbor2
from cattrs import override

from quorum._values.custom_types import CUSTOM_TYPES
from quorum._values.object_graph import field_names
from quorum._values.pydantic_models import (
    checked_type,
    is_json_value,
    is_model,
    model_defaults,
    model_types,
)
from quorum._values.tuples import UntypedTuple
from quorumkit._caching import per_type

_INIT_HOOKS: Final = ("__post_init__", "__attrs_pre_init__", "__attrs_post_init__")

NAMES_ADVICE: Final = (
    "import them outside `if TYPE_CHECKING`, and define them at the top of their module"
)
"""The advice for types whose names cannot be resolved."""


@per_type
def class_hints(kind: Any, *, include_extras: bool = False) -> Mapping[str, Any]:
    """Evaluate a class's annotations once. That took most of the time of a large class's start."""
    try:
        return get_type_hints(kind, include_extras=include_extras)
    except NameError as error:
        raise NameError(
            f"the types in {kind.__name__} must be available at run time, {error}: {NAMES_ADVICE}"
        ) from None


def field_hints(kind: Any) -> dict[str, Any]:
    """Return the types of a class's fields, which `attrs.field(type=...)` may have given."""
    if is_model(kind):
        return model_types(kind)
    hints = (
        {field.name: field.type or Any for field in attrs.fields(kind)} if attrs.has(kind) else {}
    )
    with suppress(NameError):  # then attrs has resolved them, or they are not needed
        hints |= class_hints(kind)
    hints |= implied_hints(kind)
    return hints


def implied_hints(kind: Any) -> dict[str, Any]:
    """Return the types of the fields whose annotations alone would be misunderstood."""
    if field_names(kind) and not is_model(kind):
        with suppress(NameError):
            return forward_hints(kind) | _inherited_hints(kind) | _final_hints(kind)
    return {}


@per_type
def forward_hints(kind: Any) -> dict[str, Any]:
    """Resolve forward references that cattrs misses, as in `list["Node"]`, or raise NameError."""
    written = {
        field.name: field.type for field in _fields(kind) if has_forward_reference(field.type)
    }
    hints = {name: class_hints(kind).get(name, hint) for name, hint in written.items()}
    # If any whole annotation is a string, cattrs resolves them all.
    return {} if str in map(type, written.values()) else hints


def has_forward_reference(hint: Any) -> bool:
    """Return whether an annotation contains a name that has not been evaluated."""
    origin = get_origin(hint)
    parts = () if origin is Literal else get_args(hint)[: 1 if origin is Annotated else None]
    return isinstance(hint, str | ForwardRef) or any(map(has_forward_reference, parts))


@per_type
def _final_hints(kind: Any) -> dict[str, Any]:
    """Return the types of the fields with a bare `Final`, which are those of their defaults."""
    final_hints = {}
    for field in _fields(kind):
        is_text = isinstance(field.type, str) and field.type.endswith("Final")
        is_bare = (class_hints(kind)[field.name] if is_text else field.type) is Final
        has_default = (
            field.default is not dataclasses.MISSING and field.default is not attrs.NOTHING
        )
        if is_bare and has_default and not has_factory(kind, field.name):
            final_hints[field.name] = type(field.default)
    return final_hints


@per_type
def _inherited_hints(kind: Any) -> dict[str, Any]:
    """Return the generic fields of a class with generic bases, in terms of its own variables."""
    bases = dict(_generic_bases(kind, {}))
    if not any(bases.values()):
        return {}
    hints = class_hints(kind)
    return {
        name: substitute_type_vars(hints[name], bases.get(base, {}))
        for base in reversed(kind.__mro__)
        for name in inspect.get_annotations(base)
        if name in (field_names(kind) or ()) and _has_type_vars(hints[name])
    }


def _has_type_vars(hint: Any) -> bool:
    variables = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return isinstance(hint, TypeVar) or bool(variables)


def _fields(kind: Any) -> Any:
    return attrs.fields(kind) if attrs.has(kind) else dataclasses.fields(kind)


def _generic_bases(
    kind: Any, type_arguments: Mapping[Any, Any]
) -> Iterator[tuple[type, dict[Any, Any]]]:
    """Yield the generic base classes, each with the types that its variables stand for."""
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type) and Generic in origin.__mro__[1:]:
            arguments = (substitute_type_vars(arg, type_arguments) for arg in get_args(base))
            own = dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))
            yield origin, own
            yield from _generic_bases(origin, own)


def field_hint(annotation: Any, name: str) -> Any:
    """Return the type of a field of a class that may have type arguments."""
    hint = field_hints(get_origin(annotation) or annotation).get(name, Any)
    return substitute_type_vars(hint, type_arguments_of(annotation))


def type_arguments_of(annotation: Any) -> dict[Any, Any]:
    """Return the type that an annotation like `Box[int]` gives to each variable of its class."""
    variables = getattr(get_origin(annotation), "__parameters__", ())
    return dict(zip(variables, get_args(annotation), strict=False))


def stored_type(annotation: Any) -> Any:
    """Return the `stored_as` of a registered class, with the annotation's type arguments."""
    kind = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    stored_as = CUSTOM_TYPES[kind].stored_as
    container = get_origin(stored_as) or stored_as
    arity = {dict: 2, Mapping: 2, list: 1, set: 1, frozenset: 1}.get(container)
    if issubclass(kind, Mapping | AbstractSet) and len(arguments) == arity:
        pairs = zip(get_args(stored_as) or arguments, arguments, strict=True)
        stored_as = container[tuple(given if is_untyped(own) else own for own, given in pairs)]
    return substitute_type_vars(stored_as, type_arguments_of(annotation))


def is_untyped(kind: Any) -> bool:
    """Return whether an annotation allows any value."""
    return kind is Any or kind is object or isinstance(kind, TypeVar)


def types_in(*annotations: Any) -> list[Any]:
    """Return these types and, recursively, their argument and field types, without duplicates."""
    found = list(annotations)
    for annotation in found:  # the list grows meanwhile
        kind = get_origin(annotation) or annotation
        inner = [resolve_alias(annotation), *get_args(annotation)]
        if isinstance(kind, type):
            inner += (field_hint(annotation, name) for name in field_names(kind) or ())
        found += (inner_type for inner_type in inner if inner_type not in found)
    return found


def frozen_without_init(kind: Any) -> list[str]:
    """Return the fields of a frozen class that have `init=False`, so that nothing can set them."""
    names = [field.name for field in _fields(kind) if not field.init]
    return names if names and is_frozen(kind) else []


def field_defaults(kind: Any) -> dict[str, Callable[[], Any] | None]:
    """Return the fields of a record, each with a function that makes its default, or None."""
    if is_model(kind):
        return model_defaults(kind)
    if is_typeddict(kind):
        required = kind.__required_keys__
        return {name: None if name in required else _no_default for name in class_hints(kind)}
    if attrs.has(kind):
        return {field.name: _attrs_default(field) for field in attrs.fields(kind)}
    return {field.name: _dataclass_default(field) for field in dataclasses.fields(kind)}


def has_factory(kind: Any, name: str) -> bool:
    """Return whether a function makes the default of a field. Its result may vary."""
    if is_model(kind):
        return name not in kind.model_fields or kind.model_fields[name].default_factory is not None
    if attrs.has(kind):
        return type(attrs.fields_dict(kind)[name].default) is attrs.Factory
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    return any(field.name == name and callable(field.default_factory) for field in fields)


def has_overrides(kind: Any) -> bool:
    """Return whether a field is annotated with `cattrs.override`, which changes its encoding."""
    with suppress(NameError):
        hints = class_hints(kind, include_extras=True).values()
        return any(type(arg) is type(override()) for hint in hints for arg in get_args(hint))
    return False


@per_type
def only_stores_fields(kind: Any) -> bool:
    """Return True if making a record runs none of the application's code, and sets each field."""
    hooks = (
        getattr(field, hook, None) for field in _fields(kind) for hook in ("converter", "validator")
    )
    return not any(hooks) and _has_ordinary_init(kind)


@per_type
def only_checks_fields(kind: Any) -> bool:
    """Return True for a frozen attrs class whose only code is in validators and converters."""
    if not (attrs.has(kind) and "__attrs_attrs__" in vars(kind) and _has_ordinary_init(kind)):
        return False
    options = attrs.inspect(kind)
    # Only the constructor prepares a cached hash, and gives a `Converter` the unfinished record.
    return (
        options.is_frozen
        and options.hashability is not options.Hashability.HASHABLE_CACHED
        and not any(isinstance(field.converter, attrs.Converter) for field in _fields(kind))
    )


def _has_ordinary_init(kind: Any) -> bool:
    """Return whether the constructor is a generated one that sets each field, and calls no hook."""
    fields = _fields(kind)
    if any(hasattr(kind, hook) for hook in _INIT_HOOKS) or kind.__new__ is not object.__new__:
        return False
    attributes = (inspect.getattr_static(kind, field.name, None) for field in fields)
    descriptors = {type(attr) for attr in attributes if hasattr(type(attr), "__get__")}
    return (
        type(kind).__call__ is type.__call__
        and descriptors <= {MemberDescriptorType}
        and _is_generated(kind.__init__)
        and (kind.__setattr__ is object.__setattr__ or is_frozen(kind))
        and len(inspect.signature(kind).parameters) == len(field_names(kind) or ())
        and all(field.init for field in fields)
    )


def _is_generated(method: Any) -> bool:
    """Return whether `dataclasses` or attrs has written a method, which then has no file."""
    return inspect.isfunction(method) and inspect.getfile(method).startswith(("<string>", "<attrs"))


def is_frozen(kind: Any) -> bool:
    """Return whether the fields of an attrs class, a dataclass or a model cannot be assigned."""
    if is_model(kind):
        return bool(kind.model_config.get("frozen"))
    if attrs.has(kind):
        decorated = next(base for base in kind.__mro__ if "__attrs_attrs__" in vars(base))
        return attrs.inspect(decorated).is_frozen
    return bool(kind.__dataclass_params__.frozen)


def _attrs_default(field: Any) -> Callable[[], Any] | None:
    default: Any = field.default
    if default is attrs.NOTHING:
        return None if field.init else _no_default
    make = default.factory if type(default) is attrs.Factory else constant(default)
    return make if field.converter is None else lambda: field.converter(make())


def _dataclass_default(field: Any) -> Callable[[], Any] | None:
    if field.default is not dataclasses.MISSING:
        return constant(field.default)
    if field.default_factory is dataclasses.MISSING:
        return None if field.init else _no_default
    factory: Callable[[], Any] = field.default_factory
    return factory


def is_typeddict(kind: Any) -> bool:
    """Return whether this is a `TypedDict`, from `typing` or (for pydantic) `typing_extensions`."""
    return isinstance(kind, type) and issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def resolve_alias(kind: Any) -> Any:
    """Return the type that a `NewType` or an alias stands for, or else the given one."""
    if isinstance(kind, type):
        return checked_type(kind)
    if is_json_value(kind):
        return Any
    origin = get_origin(kind) or kind
    if type(origin).__name__ == "TypeAliasType":  # of `typing` or of `typing_extensions`
        type_arguments = dict(zip(origin.__type_params__, get_args(kind), strict=False))
        return substitute_type_vars(
            _resolve_annotation(origin.__value__, origin.__module__), type_arguments
        )
    return kind.__supertype__ if isinstance(kind, NewType) else kind


def _resolve_annotation(kind: Any, module: str) -> Any:
    """Return an annotation whose strings are evaluated in this module."""
    holder = type("Holder", (), {"__annotations__": {"value": kind}, "__module__": module})
    return get_type_hints(holder)["value"]


def substitute_type_vars(kind: Any, type_arguments: Mapping[Any, Any]) -> Any:
    """Return the annotation with its known type variables substituted."""
    if isinstance(kind, TypeVar):
        return type_arguments.get(kind, kind)
    variables = getattr(kind, "__parameters__", ())
    if get_origin(kind) is None or not variables:
        return kind
    return kind[tuple(type_arguments.get(variable, variable) for variable in variables)]


def as_key(plain: Any) -> Any:
    """Return a converted value as CBOR decodes it in the key of a map, where it is hashable."""
    if isinstance(plain, dict | list | tuple) and type(plain) is not UntypedTuple:
        return cbor2.loads(cbor2.dumps(plain), immutable=True)
    return plain


def constant(value: Any) -> Callable[[], Any]:
    """Return a function that returns this value."""
    return lambda: value


def _no_default() -> Any:
    raise LookupError("the field may be missing, but has no fixed default")
