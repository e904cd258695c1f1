"""Runs MongoDB commands through PyMongo, on one connection."""

import json
import os
import sys

from bson import json_util
from pymongo import MongoClient
from pymongo.errors import PyMongoError

settings = json.loads(os.environ["CLIENT_SETTINGS"])
client = MongoClient("127.0.0.1", directConnection=True, maxPoolSize=1, **settings)
for line in sys.stdin:
    database, command, value, options = json.loads(line)
    try:
        print(json_util.dumps({"result": client[database].command(command, value, **options)}))
    except PyMongoError as error:
        print(json.dumps({"error": str(error)}))
