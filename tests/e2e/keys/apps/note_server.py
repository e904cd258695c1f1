"""Stores notes with the guide's cipher, and reads all of them back."""

import sqlite3

from flask import Flask

from keys import read_ring
from notes import cipher

app = Flask(__name__)
database = sqlite3.connect("../notes.db", isolation_level=None, timeout=60)
database.execute("CREATE TABLE IF NOT EXISTS notes (body BLOB)")


@app.post("/issue")
def issue():
    database.execute("INSERT INTO notes VALUES (?)", [cipher(read_ring()).encrypt(b"a note")])
    return ""


@app.post("/verify")
def verify():
    decrypt = cipher(read_ring()).decrypt
    assert {decrypt(body) for (body,) in database.execute("SELECT body FROM notes").fetchall()} == {b"a note"}
    return ""
