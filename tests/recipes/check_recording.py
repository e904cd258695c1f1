"""Checks recorded exchanges against OpenAPI 3, Swagger 2 or Google Discovery documents. See README.md."""

import argparse
import json
import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote, urlsplit

import yaml
from jsonschema import Draft7Validator

from mocking import Json, Request, Response, count_literals, match_path

METHODS = ("get", "put", "post", "patch", "delete", "head")
# Keywords that constrain one value, and mean the same in every dialect.
CONSTRAINTS = ("type", "enum", "const", "pattern", "minLength", "maxLength", "minItems", "maxItems")


@dataclass
class Operation:
    """An operation in the form of OpenAPI 3 or Swagger 2, and the document that its references point into."""

    method: str
    path: str
    spec: Json
    document: Json

    def resolve(self, node: Json) -> Json:
        while "$ref" in node:
            reference = node["$ref"] if "#" in node["$ref"] else f"#/schemas/{node['$ref']}"
            assert reference.startswith("#/"), f"bundle the description first: it refers to `{reference}`"
            target = self.document
            for part in reference.split("/")[1:]:
                name = unquote(part).replace("~1", "/").replace("~0", "~")
                target = target[int(name) if isinstance(target, list) else name]
            node = target | {name: value for name, value in node.items() if name != "$ref"}
        return node

    def expand(self, schemas: list[Json]) -> Iterator[list[Json]]:
        """Yield each alternative that `oneOf` and `anyOf` allow, as the list of plain schemas that then apply."""
        if not schemas:
            yield []
            return
        schema = self.resolve(schemas[0])
        choices = [[choice] for choice in schema.get("oneOf", schema.get("anyOf", []))]
        for choice in choices or [[]]:
            for others in self.expand([*choice, *schema.get("allOf", []), *schemas[1:]]):
                yield [schema, *others]

    def check_value(self, value: Json, schemas: list[Json], place: str) -> list[str]:
        """Return the problems of the alternative that fits best."""
        for schema in map(self.resolve, schemas):
            if isinstance(value, dict) and "mapping" in (discriminator := schema.get("discriminator", {})):
                subtype = discriminator["mapping"].get(value.get(discriminator["propertyName"]))
                schemas = [*schemas, {"$ref": subtype}] if subtype else schemas
        return min((list(self._check_plain(value, plain, place)) for plain in self.expand(schemas)), key=len)

    def _check_plain(self, value: Json, schemas: list[Json], place: str) -> Iterator[str]:
        if value is None and any(schema.get("nullable") or schema.get("x-nullable") for schema in schemas):
            return
        for schema in schemas:
            rules = {name: schema[name] for name in CONSTRAINTS if schema.get(name, "any") != "any"}
            rules |= {name: float(schema[name]) for name in ("minimum", "maximum") if name in schema}
            # Python's regular expressions lack Unicode classes.
            if "pattern" in rules:
                rules["pattern"] = rules["pattern"].replace(r"\p{L}", "A-Za-z").replace(r"\p{N}", "0-9")
            yield from (f"{place}: {error.message}" for error in Draft7Validator(rules).iter_errors(value))
        if isinstance(value, list):
            for item in value:
                yield from self.check_value(item, [it["items"] for it in schemas if "items" in it], f"{place}[]")
        if isinstance(value, dict):
            yield from self._check_members(value, schemas, place)

    def _check_members(self, value: Json, schemas: list[Json], place: str) -> Iterator[str]:
        """Unlike JSON Schema, report members that are not described: they are usually misspelled or invented."""
        members: dict[str, list[Json]] = {}
        for schema in schemas:
            for name, member in schema.get("properties", {}).items():
                members.setdefault(name, []).append(member)
        extra = [it["additionalProperties"] for it in schemas if isinstance(it.get("additionalProperties"), dict)]
        for name, member in value.items():
            if members and name not in members and not any(extra):
                yield f"{place}.{name}: not described"
            yield from self.check_value(member, members.get(name, extra), f"{place}.{name}")
        exempt = "readOnly" if place.startswith("request") else "writeOnly"
        required = {name for it in schemas if isinstance(it.get("required"), list) for name in it["required"]}
        for name in sorted(required - value.keys()):
            if not any(self.resolve(member).get(exempt) for member in members.get(name, [])):
                yield f"{place}.{name}: required"

    def check_parameters(self, request: Request, *, is_accepted: bool) -> Iterator[str]:
        parameters = [self.resolve(parameter) for parameter in self.spec["parameters"]]
        described = {parameter["name"] for parameter in parameters if parameter["in"] == "query"}
        yield from (f"query {name}: not described" for name in request.query.keys() - described)
        names = re.findall(r"\{\+?([^}]*)\}", self.path)
        path = dict(zip(names, match_path(self.path, request.path) or [], strict=True))
        sent = {"query": request.query, "header": request.headers, "path": path}
        for parameter in (it for it in parameters if it["in"] in sent):
            place, name = parameter["in"], parameter["name"]
            text = sent[place].get(name.lower() if place == "header" else name)
            if text is None and parameter.get("required"):
                yield f"{place} {name}: required"
            # Tests send malformed account names on purpose.
            if text is not None and is_accepted:
                schemas = [parameter.get("schema", parameter)]
                readings = [text, text.split(",")]
                if re.fullmatch(r"true|false|0|-?[1-9]\d*", text):
                    readings.insert(0, json.loads(text))
                yield from min((self.check_value(it, schemas, f"{place} {name}") for it in readings), key=len)

    def check_request_body(self, request: Request) -> list[str]:
        parameters = map(self.resolve, self.spec["parameters"])
        body = self.resolve(self.spec.get("requestBody", next((it for it in parameters if it["in"] == "body"), {})))
        if not request.body:
            return ["request: a body is required"] if body.get("required") else []
        media_type = request.headers["content-type"]
        schema = find_schema(body, media_type)
        if schema is None:
            return [f"request: no body of type {media_type} is described"]
        return self.check_value(request.json if "json" in media_type else request.form, [schema], "request")

    def check_response(self, response: Response) -> list[str] | None:
        """Return None for an error or a body about which the description says nothing."""
        responses = {str(status): spec for status, spec in self.spec["responses"].items()}
        statuses = [it for it in (str(response.status), f"{response.status // 100}XX", "default") if it in responses]
        if not statuses:
            return ["response: the status is not described"] if response.status < 400 else None
        headers = {name.lower(): value for name, value in response.headers.items()}
        schema = find_schema(self.resolve(responses[statuses[0]]), headers.get("content-type", "application/json"))
        if schema is None or response.status == 204:
            return [] if response.body is None else None
        return self.check_value(response.body, [schema], "response")


def find_schema(body: Json, media_type: str) -> Json:
    """Return the schema of a request or response body, or None."""
    content: Json = {name.split(";")[0]: spec for name, spec in body.get("content", {}).items()}
    return content.get(media_type.partition(";")[0], content.get("*/*", body)).get("schema")


def load_operations(file: Path) -> Iterator[Operation]:
    """Read a description in JSON or YAML."""
    text = file.read_text()
    document = json.loads(text) if file.suffix == ".json" else yaml.load(text, yaml.CSafeLoader)
    if "discoveryVersion" in document:
        yield from convert_discovery(document, document)
        return
    base = document.get("basePath", urlsplit((document.get("servers") or [{"url": ""}])[0]["url"]).path).rstrip("/")
    for path, item in document["paths"].items():
        for method in item.keys() & METHODS:
            parameters = item.get("parameters", []) + item[method].get("parameters", [])
            yield Operation(method.upper(), base + path, item[method] | {"parameters": parameters}, document)


def convert_discovery(resource: Json, document: Json) -> Iterator[Operation]:
    """Convert the methods of a Discovery resource, and of the resources in it."""
    for method in resource.get("methods", {}).values():
        parameters = document.get("parameters", {}) | method.get("parameters", {})
        spec = {
            "parameters": [
                it | {"name": name, "in": "query"} for name, it in parameters.items() if it["location"] == "query"
            ],
            "requestBody": {"schema": method.get("request")},
            "responses": {"200": {"schema": method.get("response")}},
        }
        path = f"/{document['servicePath']}{method.get('flatPath', method['path'])}"
        yield Operation(method["httpMethod"], path, spec, document)
    for child in resource.get("resources", {}).values():
        yield from convert_discovery(child, document)


def check_exchange(request: Request, response: Response, operations: list[Operation]) -> Iterator[tuple[str, str]]:
    """Yield verdicts, each with its subject."""
    matches = [it for it in operations if it.method == request.method and match_path(it.path, request.path) is not None]
    if not matches:
        yield "MISMATCH", f"{request.method} {request.path}: the operation is not described"
        return
    operation = max(matches, key=lambda it: count_literals(it.path))
    subject = f"{operation.method} {operation.path} {response.status}"
    response_problems = operation.check_response(response)
    problems = {
        *operation.check_parameters(request, is_accepted=response.status < 400),
        *operation.check_request_body(request),
        *(response_problems or []),
    }
    yield from (("MISMATCH", f"{subject}: {problem}") for problem in problems)
    if not problems:
        yield "request only" if response_problems is None else "matches", subject


def main() -> None:
    """Print what was checked, and exit with 1 on a mismatch."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("recording", type=Path)
    parser.add_argument("descriptions", type=Path, nargs="+")
    parser.add_argument("--allow", action="append", default=[], metavar="REGEX", help="a known gap in a description")
    options = parser.parse_args()
    operations = [operation for file in options.descriptions for operation in load_operations(file)]
    verdicts: Counter[tuple[str, str]] = Counter()
    for exchange in map(json.loads, options.recording.read_text().splitlines()):
        request = Request(**exchange["request"] | {"body": exchange["request"]["body"].encode()})
        for verdict, subject in check_exchange(request, Response(**exchange["response"]), operations):
            is_allowed = verdict == "MISMATCH" and any(re.search(gap, subject) for gap in options.allow)
            verdicts["allowed" if is_allowed else verdict, subject] += 1
    for (verdict, subject), count in sorted(verdicts.items()):
        print(f"{verdict:12} {count:4} {subject}")
    sys.exit(not verdicts or any(verdict == "MISMATCH" for verdict, _ in verdicts))


if __name__ == "__main__":
    main()
