"""Print the public items of a Python package as `subject: member` lines, without importing the package."""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef


def package_items(package: Path) -> Iterator[str]:
    """List the items of every name in `__all__`."""
    exports = find_definition(package, "__init__", "__all__")
    if not isinstance(exports, ast.Assign):
        sys.exit("expected `__all__ = [...]` in __init__.py")
    for name in ast.literal_eval(exports.value):
        yield f"{name}: exported"
        definition = find_definition(package, "__init__", name)
        if isinstance(definition, ast.ClassDef):
            yield from class_items(name, definition)
        elif isinstance(definition, Function):
            yield from parameter_items(name, definition)
        else:
            literals = (node.value for node in ast.walk(definition) if isinstance(node, ast.Constant))
            yield from (f"{name}: {value!r}" for value in literals)


def find_definition(package: Path, module: str, name: str) -> ast.stmt:
    """Find the statement that defines `name`, following relative imports."""
    for node in ast.parse((package / f"{module}.py").read_text(encoding="utf-8")).body:
        if isinstance(node, ast.ImportFrom) and node.level == 1 and node.module:
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    return find_definition(package, node.module, alias.name)
        elif name in defined_names(node):
            return node
    sys.exit(f"{module}.py does not define `{name}`")


def defined_names(node: ast.stmt) -> list[str]:
    """List the names that a statement defines."""
    if isinstance(node, ast.ClassDef | Function):
        return [node.name]
    if isinstance(node, ast.AnnAssign):
        return [ast.unparse(node.target)]
    return [ast.unparse(target) for target in node.targets] if isinstance(node, ast.Assign) else []


def class_items(name: str, definition: ast.ClassDef) -> Iterator[str]:
    """List the base classes and the public attributes and methods of a class."""
    yield from (f"{name}: extends {ast.unparse(base)}" for base in definition.bases)
    for node in definition.body:
        for member in filter(is_public, defined_names(node)):
            if not isinstance(node, Function) or any("property" in ast.unparse(it) for it in node.decorator_list):
                yield f"{name}: {member}"
            else:
                yield f"{name}: {'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}{member}()"
                yield from parameter_items(f"{name}.{member}", node)
    for target in ast.walk(definition):
        is_assigned = isinstance(target, ast.Attribute) and isinstance(target.ctx, ast.Store)
        if is_assigned and (attribute := ast.unparse(target)).startswith("self.") and is_public(attribute[5:]):
            yield f"{name}: {attribute[5:]}"


def parameter_items(name: str, function: Function) -> Iterator[str]:
    """List each way to pass a parameter: by position, by keyword, or not at all."""
    arguments = function.args
    positional = [it.arg for it in arguments.posonlyargs + arguments.args if it.arg not in {"self", "cls"}]
    for index, parameter in enumerate(positional):
        yield f"{name}: {parameter} at {index}"
        if index >= len(positional) - len(arguments.defaults):
            yield f"{name}: {parameter} optional"
    for keyword, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        if default:
            yield f"{name}: {keyword.arg} optional"
    keywords = [it.arg for it in arguments.args + arguments.kwonlyargs if it.arg not in {"self", "cls"}]
    yield from (f"{name}: {keyword}=" for keyword in keywords)
    yield from (f"{name}: {stars}" for stars, rest in [("*", arguments.vararg), ("**", arguments.kwarg)] if rest)


def is_public(name: str) -> bool:
    """Return whether a member is public by convention."""
    return not name.startswith("_") or name.endswith("__")


if __name__ == "__main__":
    sys.stdout.writelines(f"{item}\n" for item in package_items(Path(sys.argv[1])))
