"""Datadog, after `.generator/schemas` of DataDog/datadog-api-client-rust and the package `datadog-api-client`."""

from mocking import Json, Key, NamedKeyService, Request, Response, ServiceError, format_time

FORBIDDEN = ServiceError(403, {"errors": ["Forbidden"]})


class DatadogKeys(NamedKeyService):
    """What API keys and application keys have in common."""

    reports = ("lastUsed",)
    key_type: str
    last_use_field: str
    rights_field: str
    unusual_rights: Json

    def set_up(self) -> None:
        self.access = {name: Key("revolve").secret for name in ("api_key", "application_key")}
        self.own_key = self.create_lookalikes()
        self.access[self.key_type.removesuffix("s")] = self.own_key.secret
        # The client chooses the page size, so these fill the first page.
        for number in range(100):
            self.create_other_key(f"{self.accounts[0]} {number}")

    def create_existing_key(self) -> Key:
        self.own_key.name = "revolve"
        key = super().create_existing_key()
        # Keys are recognised by their end, which must not match another by chance.
        key.secret += "Z"
        key.rights = self.unusual_rights
        return key

    def create_key(self, name: str) -> Key:
        if any(key.name == name for key in self.keys):
            raise ServiceError(400, {"errors": ["the name is taken"]})
        return super().create_key(name)

    def authorize(self, request: Request) -> None:
        if any(request.headers[f"dd-{name.replace('_', '-')}"] != key for name, key in self.access.items()):
            raise FORBIDDEN

    def describe(self, stored: Key, **extra: str) -> Json:
        attributes = {
            "name": stored.name,
            "last4": stored.secret[-4:],
            self.last_use_field: format_time(stored.last_used),
            self.rights_field: stored.rights,
        }
        return {"type": self.key_type, "id": stored.id, "attributes": attributes | extra}

    def list_or_create(self, request: Request) -> Response:
        self.authorize(request)
        if request.method == "POST":
            assert request.json["data"]["type"] == self.key_type
            key = self.create_key(request.json["data"]["attributes"]["name"])
            key.rights = request.json["data"]["attributes"].get(self.rights_field)
            return Response(201, {"data": self.describe(key, key=key.secret)})
        query = request.query
        size, number = int(query["page[size]"]), int(query["page[number]"])
        assert size <= 100
        found = [self.describe(key) for key in self.keys if query["filter"] in key.name]
        return Response(200, {"data": found[number * size :][:size]})

    def delete(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        self.keys.remove(self.find_key(key_id, ServiceError(404, {"errors": ["Not found"]})))
        return Response(204)
