CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'the-administrator-of-orders';
GRANT pg_signal_backend, pg_read_all_stats TO revolve;

CREATE ROLE orders NOLOGIN;
CREATE ROLE app_a LOGIN IN ROLE orders PASSWORD 'from-before-revolve';
CREATE ROLE app_b NOLOGIN IN ROLE orders;
ALTER ROLE app_a SET role = 'orders';
ALTER ROLE app_b SET role = 'orders';
GRANT CREATE ON SCHEMA public TO orders;

SET ROLE orders;
CREATE TABLE orders (id serial PRIMARY KEY, service text NOT NULL, login text NOT NULL DEFAULT session_user);
-- It takes a moment, so that there is often a running statement to cut.
CREATE FUNCTION place_order(service text) RETURNS text LANGUAGE sql
    AS 'SELECT pg_sleep(0.05); INSERT INTO orders (service) VALUES (service) RETURNING login';
