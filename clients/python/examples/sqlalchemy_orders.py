"""Orders through SQLAlchemy."""

import os

from sqlalchemy import create_engine, text

from revolve_client import Client
from revolve_client.sqlalchemy import follow_credential

credential = os.environ["REVOLVE_CREDENTIAL"]
watcher = Client().watch(credential)
address = {key: watcher.secret(credential).connection[key] for key in ("host", "port", "dbname")}
engine = create_engine("postgresql+psycopg://", connect_args=address, max_overflow=5, pool_pre_ping=True)
follow_credential(watcher, credential, engine)


def order_status(order_id: int) -> object:
    """Use the engine as usual."""
    with engine.connect() as connection:
        return connection.scalar(text("SELECT status FROM orders WHERE id = :id"), {"id": order_id})


def shut_down() -> None:
    """Close the pool before the watcher."""
    engine.dispose()
    watcher.close()
