"""A Celery application. As a script, it sends one task and prints the result."""

import os

from celery import Celery

from work import work

app = Celery("tasks", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.worker_proc_alive_timeout = 120


@app.task
def database_user():
    return work(os.environ["DATABASE_URL"])


if __name__ == "__main__":
    print(database_user.delay().get(), end="")
