"""Reads two tables, and closes its connection with or without a commit. Arguments: PORT commit|close."""

import os
import sys

import psycopg

port, ending = sys.argv[1:]
login = {"user": os.environ["DB_USER"], "password": os.environ["DB_PASSWORD"]}
db = psycopg.connect(host="127.0.0.1", port=port, dbname="postgres", **login)
(customer,) = db.execute("SELECT customer FROM shop.orders WHERE id = %s", [1]).fetchone()
print(db.execute("SELECT name FROM shop.customers WHERE id = %s", [customer]).fetchone()[0])
if ending == "commit":
    db.commit()
db.close()
