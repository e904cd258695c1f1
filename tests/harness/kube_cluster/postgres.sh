#!/bin/sh
# The entry point of the test cluster's PostgreSQL image. It accepts the basic settings of the public `postgres` image.
set -eu
[ "${1#-}" = "$1" ] || set -- postgres "$@"
[ "$1" = postgres ] || exec "$@"

if [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA"
    chown 999:999 "$PGDATA"
    exec /usr/bin/setpriv --reuid 999 --regid 999 --clear-groups "$0" "$@"
fi

export POSTGRES_USER="${POSTGRES_USER:-postgres}"
export POSTGRES_DB="${POSTGRES_DB:-$POSTGRES_USER}"

run_sql() {
    psql --set ON_ERROR_STOP=1 --username "$POSTGRES_USER" "$@"
}

if [ ! -e "$PGDATA/PG_VERSION" ]; then
    printf '%s\n' "${POSTGRES_PASSWORD:?}" | initdb --username "$POSTGRES_USER" --pwfile /dev/stdin --encoding UTF8 --no-sync \
        --auth-local trust --auth-host scram-sha-256
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    # Clients cannot connect over TCP until the scripts have run.
    pg_ctl start --options "-c listen_addresses="
    [ "$POSTGRES_DB" = postgres ] || run_sql --dbname postgres --command "CREATE DATABASE \"$POSTGRES_DB\""
    for script in /docker-entrypoint-initdb.d/*; do
        case $script in
            *.sql) run_sql --dbname "$POSTGRES_DB" --file "$script" ;;
            *.sh) sh -e "$script" ;;
        esac
    done
    pg_ctl stop
fi
exec "$@"
