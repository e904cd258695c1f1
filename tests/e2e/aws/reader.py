"""An application in the second account. It appends a line to the file `NAME.calls` for each call, with `ok` or the error."""

import json
import os
import sys
import time
from pathlib import Path

import boto3
from botocore.config import Config

CONFIG = Config(retries={"max_attempts": 0})


def use_key(client):
    assert client.get_caller_identity()["Arn"] == "arn:aws:iam::222222222222:user/deploy"


def use_secret(client):
    """Saves the login that the replica has, for the test to log in with."""
    secret = json.loads(client.get_secret_value(SecretId="prod/shop", VersionStage="AWSCURRENT")["SecretString"])
    Path("login.new").write_text(f"{secret['username']} {secret['password']}")
    Path("login.new").rename("login")


name = sys.argv[1]
if name == "setup":
    replicas = [{"Region": "eu-west-1"}]
    boto3.client("secretsmanager").create_secret(Name="prod/shop", SecretString=os.environ["SECRET"], AddReplicaRegions=replicas)
    sys.exit()
service, region, use = {"key": ("sts", "us-east-1", use_key), "secret": ("secretsmanager", "eu-west-1", use_secret)}[name]
client = boto3.client(service, region_name=region, config=CONFIG)
while True:
    try:
        use(client)
        result = f"ok {os.environ['AWS_ACCESS_KEY_ID']}"
    except Exception as error:  # noqa: BLE001 - the test reads every failure from the file
        result = repr(error)
    with Path(f"{name}.calls").open("a") as calls:
        calls.write(f"{result}\n")
    time.sleep(0.2)
