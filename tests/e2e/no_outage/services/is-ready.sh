#!/bin/sh
# The check for `revolve exec` and the agent. The psycopg pool also reports the version that it has loaded.
health=$(curl --silent --show-error --noproxy '*' "http://127.0.0.1:$PORT/health") || exit
[ "$health" = "ok " ] || [ "$health" = "ok $REVOLVE_VERSION" ]
