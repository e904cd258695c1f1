"""Orders through SQLAlchemy, with asyncio."""

import asyncio
import os

from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from revolve_client import Client
from revolve_client.sqlalchemy import follow_credential

credential = os.environ["REVOLVE_CREDENTIAL"]
watcher = Client().watch(credential)
address = {key: watcher.secret(credential).connection[key] for key in ("host", "port", "dbname")}
engine = create_async_engine("postgresql+psycopg://", connect_args=address, max_overflow=5, pool_pre_ping=True)
follow_credential(watcher, credential, engine.sync_engine)


async def order_status(order_id: int) -> object:
    """Use the engine as usual."""
    async with engine.connect() as connection:
        return await connection.scalar(text("SELECT status FROM orders WHERE id = :id"), {"id": order_id})


async def shut_down() -> None:
    """Close the pool before the watcher."""
    await engine.dispose()
    await asyncio.to_thread(watcher.close)
