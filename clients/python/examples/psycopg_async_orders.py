"""Orders through psycopg, with asyncio."""

import asyncio
import os

from revolve_client import Client
from revolve_client.psycopg import AsyncConnectionPool

credential = os.environ["REVOLVE_CREDENTIAL"]
watcher = Client().watch(credential)
address = {key: watcher.secret(credential).connection[key] for key in ("host", "port", "dbname")}
pool = AsyncConnectionPool(watcher, credential, kwargs=address, max_size=10, open=False)


async def start_up() -> None:
    """Open the pool in the application's event loop."""
    await pool.open()


async def order_status(order_id: int) -> object:
    """Use the pool as usual."""
    async with pool.connection() as connection:
        cursor = await connection.execute("SELECT status FROM orders WHERE id = %s", [order_id])
        row = await cursor.fetchone()
        return row[0] if row else None


async def shut_down() -> None:
    """Close the pool before the watcher."""
    await pool.close()
    await asyncio.to_thread(watcher.close)
