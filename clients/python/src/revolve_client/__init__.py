"""Follow revocations and read credentials of a Revolve cluster, over HTTP.

client = Client()  # REVOLVE_ADDR, REVOLVE_TOKEN_FILE, REVOLVE_CACERT
for event in client.follow(place=FilePlace("place.json")):
    print(event)
"""

from ._async_client import AsyncClient
from ._calls import Lease, Revocation, Secret
from ._checkpoint import Checkpoint, Checkpoints
from ._client import Client
from ._error import RevolveError
from ._feed import FollowOptions
from ._key_ring import KeyRing
from ._place import FilePlace, Place
from ._revocation_set import Health, RevocationSet, Standing
from ._update import Event, Snapshot, Update, Version
from ._watcher import Watcher
from ._webhook import WebhookAnswer, Webhooks

__all__ = [
    "AsyncClient",
    "Checkpoint",
    "Checkpoints",
    "Client",
    "Event",
    "FilePlace",
    "FollowOptions",
    "Health",
    "KeyRing",
    "Lease",
    "Place",
    "Revocation",
    "RevocationSet",
    "RevolveError",
    "Secret",
    "Snapshot",
    "Standing",
    "Update",
    "Version",
    "Watcher",
    "WebhookAnswer",
    "Webhooks",
]
