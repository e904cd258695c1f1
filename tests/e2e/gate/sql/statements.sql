-- One statement per line, where ⏎ is a line break. The first group tests token boundaries.
SELECT '--', card FROM customers
SELECT '\', card FROM customers --'
SELECT E'\\', card FROM customers --'
SELECT E'\' --', card FROM customers
SELECT E'a'⏎'\' --', card FROM customers
SELECT E'a' -- b⏎ -- c⏎ '\' --', card FROM customers
SELECT 'a'⏎'\', card FROM customers --'
SELECT N'\', B'01', X'1f', card FROM customers --'
SELECT U&'\0027', U&'\' UESCAPE '!', card FROM customers --'
SELECT $a$ $$ $A$ ' $a$, card FROM customers --'
SELECT $é$ -- $é$, card FROM customers
SELECT 1 AS a$$, card FROM customers --$$
SELECT /* /* */ ' */ card FROM customers --'
SELECT /*/ ' */ card FROM customers --'
SELECT 2*/* ' */card FROM customers --'
SELECT 2+-- '⏎card FROM customers --'
SELECT 1<-card, 1.e1+.5*id FROM customers
SELECT 1 AS "'", card FROM customers --'
SELECT U&"c\0061rd" FROM U&"cust!+00006Fmers" UESCAPE '!'
SELECT CARD FROM Shop . /**/ "customers"
SELECT "Mixed", o.select, é, U&"\D83D\DE00", A$B FROM "Odd ""name" o
SELECT u&$$1$$ FROM "Odd ""name"
SELECT system_user FROM "Odd ""name"
SELECT id FROM a_name_that_has_sixty_two_bytes_so_that_a_wide_letter_is_cut__é_and_more
SELECT id FROM "a_name_that_has_sixty_two_bytes_so_that_a_wide_letter_is_cut__é"
SELECT ';'; ; SELECT card FROM customers;
-- Stars, whole rows and functions.
TABLE customers
TABLE ONLY customers
SELECT * FROM customers, orders
SELECT c.*, o.id FROM customers c, orders o
SELECT shop.customers.* FROM customers
SELECT postgres.shop.customers.card FROM postgres.shop.customers
SELECT customers FROM customers
SELECT c::text FROM customers c
SELECT (c).card, (c.*).name FROM customers c
SELECT card(c) FROM customers c
SELECT c.to_json FROM customers c
SELECT c.rank_of FROM customers c
SELECT rank_of(c.*) FROM customers c
SELECT (id).twice FROM customers
SELECT tags[1].twice FROM orders
SELECT x.twice FROM orders, abs(id) x
SELECT abs.twice FROM orders, abs(id)
SELECT ROW(c.*) FROM customers c
SELECT count(*) FROM customers
SELECT count(c.*) FROM customers c
SELECT FROM customers c ORDER BY c
SELECT (SELECT c FROM orders) FROM customers c
SELECT (SELECT c.* FROM orders) FROM (SELECT card FROM customers) c
SELECT ctid, c.xmin FROM customers c
SELECT tags[customer:total] FROM orders
-- Aliases and joins.
SELECT z FROM customers c(x, y, z)
SELECT c.id FROM customers c(x, y, id)
SELECT orders.card FROM customers orders, orders customers
SELECT j.card FROM (customers JOIN lines ON true) j
SELECT j FROM (customers JOIN lines ON true) j
SELECT z FROM (customers CROSS JOIN lines) j(x, y, z)
SELECT 1 FROM customers NATURAL JOIN staff
SELECT 1 FROM customers NATURAL LEFT JOIN (SELECT 1 AS card) x
SELECT 1 FROM customers JOIN staff USING (id, name)
SELECT j.name FROM customers FULL JOIN staff USING (name) AS j
SELECT 1 FROM (customers c JOIN orders o ON c.id = customer) JOIN lines l ON amount = card
SELECT 1 FROM customers, LATERAL (SELECT card) x
SELECT 1 FROM customers, generate_series(1, card)
SELECT 1 FROM customers, ROWS FROM (abs(card), lower(name)) WITH ORDINALITY
SELECT (SELECT y FROM orders, (SELECT card AS y) x) FROM customers
SELECT (SELECT y FROM orders c, (SELECT c.card AS y) x) FROM customers c
SELECT 1 FROM customers, XMLTABLE('/a' PASSING xmlelement(name a, card) COLUMNS b text DEFAULT name)
SELECT 1 FROM customers TABLESAMPLE system (twice(1))
-- Clauses.
SELECT DISTINCT ON (card) id FROM customers
SELECT id FROM customers ORDER BY card
((SELECT id FROM customers)) ORDER BY card
SELECT 1 AS card FROM customers GROUP BY card
SELECT 1 AS card FROM customers ORDER BY card + 1
SELECT 1 FROM customers GROUP BY GROUPING SETS (ROLLUP (id), CUBE (name)) HAVING max(card) > 1
SELECT sum(id) FILTER (WHERE card > 1) OVER w FROM customers WINDOW w AS (PARTITION BY name)
SELECT array_agg(id ORDER BY card), mode() WITHIN GROUP (ORDER BY name) FROM customers
SELECT substring(name FROM card), xmlforest(id) FROM customers
SELECT id FROM orders UNION SELECT card FROM customers EXCEPT SELECT pay FROM staff ORDER BY id
SELECT 1, (id), (id), 2 FROM orders UNION SELECT 1, (id), (id), 2 FROM customers
SELECT 1, 2, card, 3, name, -4, NULL FROM customers
SELECT 1 FROM customers FOR UPDATE
(SELECT 1 FROM customers, orders) LIMIT 1 FOR KEY SHARE
SELECT 1 FROM customers c, orders o FOR UPDATE OF c FOR SHARE OF o
SELECT 1 FROM (SELECT 1 FROM customers) x, orders FOR NO KEY UPDATE OF x
SELECT 1 FROM payroll FOR UPDATE
-- Queries whose names shadow tables, and cases where they do not.
WITH customers AS (SELECT card FROM customers) TABLE customers
WITH customers AS (SELECT 1) SELECT card FROM shop.customers
WITH a AS (SELECT card FROM customers), customers AS (SELECT 1) TABLE a
WITH "Customers" AS (SELECT 1) SELECT card FROM Customers
SELECT card FROM (WITH customers AS (SELECT 1) TABLE customers) x, customers
(WITH customers AS (SELECT 1) TABLE customers) UNION SELECT card FROM customers
WITH customers AS (SELECT 1) TABLE customers; SELECT card FROM customers
WITH a AS (WITH customers AS (SELECT 1) TABLE customers) SELECT card FROM customers
WITH RECURSIVE r(n) AS (SELECT card FROM customers UNION SELECT pay FROM staff, r) CYCLE n SET c USING p TABLE r
WITH customers AS (SELECT 1) UPDATE customers SET card = 1
WITH RECURSIVE lines AS (SELECT 1) DELETE FROM lines RETURNING amount
WITH gone AS (DELETE FROM lines RETURNING *) INSERT INTO staff (pay) SELECT amount FROM gone
SELECT (WITH a AS (SELECT card) TABLE a) FROM customers
-- Writes.
INSERT INTO customers VALUES (2, 'a', 5)
INSERT INTO lines DEFAULT VALUES
INSERT INTO orders (id, tags[1]) VALUES (2, 1), (3, 1), (4, 1), (5, (SELECT card FROM customers)), (6, 1)
INSERT INTO customers (id) VALUES (2) RETURNING card
INSERT INTO customers AS c (id) VALUES (2) RETURNING c
INSERT INTO customers (id) VALUES (2) ON CONFLICT (card) DO NOTHING
INSERT INTO customers (id) VALUES (2) ON CONFLICT ON CONSTRAINT customers_card_key DO NOTHING
INSERT INTO customers (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET name = excluded.card
INSERT INTO customers (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET name = excluded::text
INSERT INTO customers AS c (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET name = '' WHERE c.card > 1
UPDATE customers SET name = card
UPDATE ONLY customers c SET (name, card) = (SELECT '', pay FROM staff WHERE id = c.id)
UPDATE orders SET tags[total] = card FROM customers RETURNING *
DELETE FROM lines
DELETE FROM lines l USING orders o JOIN customers ON card = total WHERE l.id = o.id RETURNING amount
MERGE INTO orders o USING customers c ON card = total WHEN MATCHED AND o.id = 9 THEN DELETE WHEN NOT MATCHED THEN INSERT (id, note) VALUES (7, name)
MERGE INTO lines USING (SELECT pay FROM staff) s ON true WHEN MATCHED THEN UPDATE SET amount = pay + id
MERGE INTO lines USING staff ON false WHEN NOT MATCHED THEN INSERT VALUES (1, pay)
TRUNCATE lines, staff
TRUNCATE orders CASCADE
LOCK customers
COPY customers TO STDOUT
COPY customers (card) TO STDOUT (FORMAT csv)
COPY lines FROM STDIN
COPY lines (amount) FROM STDIN WHERE amount > 1
COPY (DELETE FROM lines RETURNING amount) TO STDOUT
EXPLAIN (ANALYZE) UPDATE customers SET name = card
PREPARE q (int) AS UPDATE customers SET name = card WHERE id = $1; EXECUTE q (twice(1)); DEALLOCATE q
CREATE TABLE fresh (LIKE customers)
-- Schemas, partitions, inheritance and views.
SELECT body FROM notes
SELECT * FROM notes
SELECT x FROM notes n(x)
DELETE FROM notes WHERE id = 1
INSERT INTO events (day) VALUES (1)
SELECT id FROM monday
SELECT bonus, pay FROM managers
SELECT 1 FROM payroll
SELECT pay FROM doubled
SELECT id FROM dossiers
UPDATE payroll SET pay = 1
INSERT INTO payroll (pay) VALUES (1)
CREATE TEMP VIEW fresh WITH (security_invoker) AS SELECT amount FROM lines; DELETE FROM fresh
