"""A cron job that handles the updates since its last run, and then exits."""

from revolve_client import Client, FilePlace

with Client() as client:
    for update in client.follow(place=FilePlace("place.json"), until_caught_up=True):
        print(update)
