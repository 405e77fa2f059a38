"""Translates actions and invariants into Z3 formulas. This file contains no ownership rule."""

import inspect
import itertools
from collections.abc import Callable
from functools import cache
from typing import Any, TypeAlias, get_args, get_type_hints

import z3
from z3 import And, If, Implies, Not

from state import Constants, Event, Formula, Host, Message, Variables

Function: TypeAlias = Callable[..., Any]
Fields: TypeAlias = dict[str, Function]

# The name of a quantified variable gives its type.
VARIABLE_TYPES: dict[str, Any] = {
    **dict.fromkeys("hxyz", Host),
    **dict.fromkeys("cegtu", Event),
    "m": Message,
}

ACTIONS: dict[str, Function] = {}
_serial = itertools.count()


def action(function: Function) -> Function:
    """Registers an action. Its parameters are the step, the acting host, and any free choices."""
    ACTIONS[function.__name__] = function
    return function


def given(*premises: Formula, then: Formula) -> Formula:
    """The implication from all premises to a conclusion."""
    return Implies(And(*premises), then)


def signature(annotation: Any) -> list[Any]:
    """The parameter types of a `Callable`, followed by its result type."""
    parameters, result = get_args(annotation)
    return [*parameters, result]


@cache
def signatures(fields: type) -> dict[str, list[Any]]:
    """The signature of each field of a class in state.py."""
    return {name: signature(hint) for name, hint in get_type_hints(fields).items()}


def parameters(function: Function) -> dict[str, Any]:
    """The names and types of a function's parameters, without the leading state."""
    names = list(inspect.signature(function).parameters)[1:]
    return {name: function.__annotations__[name] for name in names}


class World:
    """The hosts, events and messages: any number of them, or exactly `sizes`."""

    def __init__(self, sizes: dict[Any, int] | None = None, mutation: str | None = None) -> None:
        self.mutation = mutation
        self.sorts: dict[Any, Any] = {Formula: z3.BoolSort()}
        self.values: dict[Any, list[Any]] = {}
        for kind in (Host, Event, Message):
            name = f"{kind.__name__}{next(_serial)}"
            if sizes:
                labels = [f"{name}_{i}" for i in range(sizes[kind])]
                self.sorts[kind], self.values[kind] = z3.EnumSort(name, labels)
            else:
                self.sorts[kind] = z3.DeclareSort(name)
        self.constants = self.unknown_fields(Constants)

    def unknown(self, name: str, kinds: list[Any]) -> Any:
        """A new function about which nothing is known."""
        return z3.Function(f"{name}{next(_serial)}", *(self.sorts[kind] for kind in kinds))

    def unknown_fields(self, fields: type) -> Fields:
        """An unknown function for each field of a class."""
        return {name: self.unknown(name, kinds) for name, kinds in signatures(fields).items()}

    def choice(self, name: str, kind: Any) -> Any:
        """An unknown value, or an unknown set of values."""
        if kind in self.sorts:
            return self.unknown(name, [kind])()
        return self.unknown(name, signature(kind))

    def for_all(self, kinds: list[Any], body: Function) -> Formula:
        """A universal quantifier. In a finite world, it is a conjunction."""
        variables = [self.choice("v", kind) for kind in kinds]
        formula = body(*variables)
        if not variables:
            return formula
        if not self.values:
            return z3.ForAll(variables, formula)
        cases = itertools.product(*(self.values[kind] for kind in kinds))
        return And([z3.substitute(formula, *zip(variables, case, strict=True)) for case in cases])


class State(Constants, Variables):
    """One state of a world."""

    def __init__(self, world: World, variables: Fields) -> None:
        self.world = world
        vars(self).update(world.constants, **variables)

    def all(self, body: Function) -> Formula:
        """Whether `body` holds for all values of its parameters; see `VARIABLE_TYPES`."""
        names = inspect.signature(body).parameters
        return self.world.for_all([VARIABLE_TYPES[name] for name in names], body)

    def some(self, body: Function) -> Formula:
        """Whether `body` holds for some values of its parameters."""
        kinds = [VARIABLE_TYPES[name] for name in inspect.signature(body).parameters]
        return Not(self.world.for_all(kinds, lambda *values: Not(body(*values))))


class Step(State):
    """One action. Its fields always read the state before the action, even after `set`."""

    def __init__(self, world: World, variables: Fields) -> None:
        super().__init__(world, variables)
        self.preconditions: list[Formula] = []
        self.after = dict(variables)

    def need(self, *conditions: Formula) -> None:
        """Adds preconditions."""
        self.preconditions += conditions

    def without(self, rule: str) -> bool:
        """Whether the current mutation removes this rule. In the proof, it never does."""
        return rule == self.world.mutation

    def rule(self, name: str, condition: Formula) -> Formula:
        """A condition that the mutation `name` removes."""
        return True if self.without(name) else condition

    def set(self, *key: object, **values: Any) -> None:
        """Assigns to fields whose first arguments are `key`. A function gives a value for the rest.

        `set(h, permit=True)` gives h the permit. `set(h, waits=lambda x: ...)` sets `waits(h, x)`
        for every x.
        """
        for name, value in values.items():
            self.after[name] = _assigned(self.after[name], key, value)

    def run(self, function: Function) -> dict[str, Any]:
        """Applies an action to unknown arguments, and returns those."""
        chosen = {name: self.world.choice(name, it) for name, it in parameters(function).items()}
        function(self, **chosen)
        return chosen


def _assigned(old: Function, key: tuple[object, ...], value: Any) -> Function:
    def new(*arguments: object) -> Any:
        result = value(*arguments[len(key) :]) if callable(value) else value
        if not key:
            return z3.BoolVal(result) if isinstance(result, bool) else result
        matches = And([left == right for left, right in zip(arguments, key, strict=False)])
        return If(matches, result, old(*arguments))

    return new
