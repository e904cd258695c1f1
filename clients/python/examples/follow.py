"""Follows the feed, and closes the sessions of each revoked credential."""

from revolve_client import Client, FilePlace, Snapshot, Update


def enforce(update: Update) -> None:
    """Replace the prints with your own logic. The update is acknowledged when this function returns."""
    if isinstance(update, Snapshot):
        print("accept only these:", *sorted(update.valid))
    elif update.kind == "credential-revoked":
        print("close sessions of", update.credential, update.version)


if __name__ == "__main__":
    Client().handle(enforce, place=FilePlace("place.json"))
