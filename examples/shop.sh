#!/bin/sh
# A stand-in for your application. It knows nothing about Revolve: it reads DATABASE_URL once, and saves an order every 0.2 seconds.
# It prints the database user when it starts, and a line for every order that fails.
# A real application would not pass the URL as an argument, where other users of the host can see it.
user=$(psql "$DATABASE_URL" -XAtc 'SELECT session_user') || exit
echo "shop: connected as $user"
while sleep 0.2; do
  psql "$DATABASE_URL" -Xqc 'INSERT INTO orders (saved_by) VALUES (session_user)' || echo "shop: an order failed"
done
