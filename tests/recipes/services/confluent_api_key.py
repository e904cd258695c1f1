"""Confluent Cloud, after the OpenAPI documents `apikeys`, `org` and `kafkarest` of confluentinc/ccloud-sdk-go-v2."""

from urllib.parse import urlencode

from mocking import PAGE_SIZE, Json, Key, NamedKeyService, Request, Response, ServiceError, route

KEYS = "/iam/v2/api-keys"
INVALID_KEY = ServiceError(401, {"errors": [{"status": "401", "detail": "invalid API key"}]})


class Mock(NamedKeyService):
    variants = ("cluster", "cloud")

    def set_up(self) -> None:
        own_key = self.create_lookalikes()
        self.create_other_key(self.accounts[0], "another owner")
        self.create_other_key(self.accounts[0], "another cluster")
        self.access = {"api_secret": own_key.secret}
        self.params |= {"owner_id": "sa-shop", "api_key": own_key.id, "cluster_url": self.url}
        if self.variant == "cluster":
            self.params |= {"cluster_id": "lkc-shop", "environment_id": "env-shop", "cluster_url": f"{self.url}/"}
        self.unsynced: set[Key] = set()
        self.descriptions: dict[Key, str] = {}

    def describe(self, key: Key, **extra: str) -> Json:
        resources = {"revolve": "cloud", "another cluster": "lkc-other"}
        links = {"related": self.url, "resource_name": "crn://confluent.cloud"}
        spec = {
            "display_name": key.name,
            "description": self.descriptions.get(key, ""),
            "owner": links | {"id": "sa-other" if key.owner == "another owner" else "sa-shop"},
            "resource": links | {"id": resources.get(key.owner, self.params.get("cluster_id", "cloud"))},
        }
        metadata = {"self": f"{self.url}{KEYS}/{key.id}"}
        return {"api_version": "iam/v2", "kind": "ApiKey", "id": key.id, "metadata": metadata, "spec": spec | extra}

    def authenticate(self, request: Request, resource: str, refusal: ServiceError) -> Key:
        key = self.find_valid_key(request.basic[1], refusal)
        if key in self.unsynced or (key.id, self.describe(key)["spec"]["resource"]["id"]) != (
            request.basic[0],
            resource,
        ):
            self.unsynced.discard(key)
            raise refusal
        return key

    def authorize(self, request: Request) -> None:
        assert self.authenticate(request, "cloud", INVALID_KEY).owner == "revolve"

    @route("GET", "/org/v2/environments")
    def list_environments(self, request: Request) -> Response:
        self.authenticate(request, "cloud", INVALID_KEY)
        return Response(200, {"api_version": "org/v2", "kind": "EnvironmentList", "metadata": {}, "data": []})

    @route("GET", "/kafka/v3/clusters/{id}/topics")
    def list_topics(self, request: Request, cluster: str) -> Response:
        self.authenticate(request, cluster, ServiceError(401, {"error_code": 40101, "message": "Unauthorized"}))
        return Response(200, {"kind": "KafkaTopicList", "metadata": {"self": self.url + request.path}, "data": []})

    @route("GET", KEYS)
    def list_keys(self, request: Request) -> Response:
        self.authorize(request)
        found = [self.describe(key) for key in self.keys]
        for name in ("owner", "resource"):
            found = [key for key in found if request.query.get(f"spec.{name}") in (None, key["spec"][name]["id"])]
        end = int(request.query.get("page_token", 0)) + PAGE_SIZE
        link = f"{self.url}{KEYS}?{urlencode(request.query | {'page_token': str(end)})}"
        page = {"metadata": {"next": link} if found[end:] else {}, "data": found[end - PAGE_SIZE : end]}
        return Response(200, {"api_version": "iam/v2", "kind": "ApiKeyList"} | page)

    @route("POST", KEYS)
    def create(self, request: Request) -> Response:
        self.authorize(request)
        spec = request.json["spec"]
        assert (spec["owner"]["id"], spec.get("resource", {}).get("id")) == ("sa-shop", self.params.get("cluster_id"))
        key = self.create_key(spec["display_name"])
        self.descriptions[key] = spec["description"]
        # Keys take a while to work. The first one is refused once.
        if self.variant == "cloud" and len(self.keys_of(key.owner)) == 1:
            self.unsynced.add(key)
        return Response(202, self.describe(key, secret=key.secret))

    @route("GET", KEYS + "/{id}")
    @route("DELETE", KEYS + "/{id}")
    def get_or_delete(self, request: Request, key_id: str) -> Response:
        self.authorize(request)
        key = self.find_key(key_id, ServiceError(403, {"errors": [{"status": "403", "detail": "Forbidden"}]}))
        if request.method == "GET":
            return Response(200, self.describe(key))
        self.keys.remove(key)
        return Response(204)
