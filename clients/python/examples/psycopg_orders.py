"""Orders through psycopg."""

import os

from revolve_client import Client
from revolve_client.psycopg import ConnectionPool

credential = os.environ["REVOLVE_CREDENTIAL"]
watcher = Client().watch(credential)
address = {key: watcher.secret(credential).connection[key] for key in ("host", "port", "dbname")}
pool = ConnectionPool(watcher, credential, kwargs=address, max_size=10, open=True)


def order_status(order_id: int) -> object:
    """Use the pool as usual."""
    with pool.connection() as connection:
        row = connection.execute("SELECT status FROM orders WHERE id = %s", [order_id]).fetchone()
        return row[0] if row else None


def shut_down() -> None:
    """Close the pool before the watcher."""
    pool.close()
    watcher.close()
