"""Sends one request, read as JSON from standard input, to Kubernetes in the context `admin`. Prints the response or null."""

import json
import ssl
import sys
import urllib.error
import urllib.request

asked = json.load(sys.stdin)
with open(asked["kubeconfig"]) as file:
    config = json.load(file)


def named(kind, name):
    return next(entry[kind[:-1]] for entry in config[kind] if entry["name"] == name)


context = named("contexts", "admin")
cluster, user = named("clusters", context["cluster"]), named("users", context["user"])
url = f"{cluster['server']}/api/v1/namespaces/{asked['namespace']}/secrets"
if "secret" in asked:
    url += "/" + asked["secret"]
kind = "application/merge-patch+json" if asked["method"] == "PATCH" else "application/json"
request = urllib.request.Request(
    url + "?fieldManager=kubectl-edit",
    method=asked["method"],
    data=json.dumps(asked["body"]).encode() if "body" in asked else None,
    headers={"Authorization": "Bearer " + user["token"], "Content-Type": kind},
)
handlers = [urllib.request.ProxyHandler({})]
if "certificate-authority" in cluster:
    trusted = ssl.create_default_context(cafile=cluster["certificate-authority"])
    handlers.append(urllib.request.HTTPSHandler(context=trusted))
try:
    answer = json.load(urllib.request.build_opener(*handlers).open(request, timeout=30))
except urllib.error.HTTPError as error:
    if error.code != 404:
        sys.exit(error.read().decode())
    answer = None
json.dump(answer, sys.stdout)
