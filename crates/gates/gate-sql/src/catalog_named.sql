-- $1 is a JSON array of names. $2 adds what CASCADE reaches.
WITH RECURSIVE names(name) AS (
  SELECT pg_catalog.json_array_elements_text($1::pg_catalog.json)::pg_catalog.name
), reached(oid) AS (
  SELECT COALESCE((SELECT indrelid FROM pg_catalog.pg_index WHERE indexrelid = c.oid), c.oid)
  FROM pg_catalog.pg_class c WHERE relname = ANY (ARRAY(SELECT name FROM names))
  UNION
  SELECT pg_catalog.unnest(ARRAY(
    SELECT inhparent FROM pg_catalog.pg_inherits WHERE inhrelid = reached.oid
    UNION ALL
    SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = reached.oid
    UNION ALL
    SELECT m[1]::pg_catalog.oid
    FROM pg_catalog.pg_rewrite, pg_catalog.regexp_matches(ev_action::pg_catalog.text, ':relid ([1-9][0-9]*)', 'g') m
    WHERE reached.oid >= '16384' AND ev_class = reached.oid
    UNION ALL
    SELECT conrelid FROM pg_catalog.pg_constraint WHERE $2::pg_catalog.bool AND confrelid = reached.oid
    UNION ALL
    SELECT r.ev_class FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_rewrite r ON r.oid = d.objid AND r.tableoid = d.classid
    WHERE $2::pg_catalog.bool AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.refobjid = reached.oid))
  FROM reached
), relations AS (
  SELECT tableoid, * FROM pg_catalog.pg_class WHERE oid = ANY (ARRAY(SELECT oid FROM reached))
), routines AS (
  SELECT * FROM pg_catalog.pg_proc WHERE proname = ANY (ARRAY(SELECT name FROM names))
)
