SELECT 'database', pg_catalog.json_build_object(
  'encoding', pg_catalog.current_setting('server_encoding'),
  'functions', ARRAY(SELECT DISTINCT proname FROM routines WHERE pronargs > 0 AND pronargs - pronargdefaults <= 1)
)::pg_catalog.text
UNION ALL
SELECT 'table', pg_catalog.json_build_object(
  'oid', c.oid::pg_catalog.int8,
  'schema', CASE c.relpersistence WHEN 't' THEN 'pg_temp' ELSE n.nspname END,
  'name', c.relname,
  'columns', ARRAY(
    SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
  'indexes', ARRAY(
    SELECT i.relname FROM pg_catalog.pg_index x JOIN pg_catalog.pg_class i ON i.oid = x.indexrelid
    WHERE x.indrelid = c.oid ORDER BY 1),
  'parents', ARRAY(SELECT inhparent::pg_catalog.int8 FROM pg_catalog.pg_inherits WHERE inhrelid = c.oid ORDER BY 1),
  'referenced', ARRAY(
    SELECT confrelid::pg_catalog.int8 FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'f' ORDER BY 1),
  -- pg_depend has the columns that a view or a rule reads, but neither whole rows nor anything built in. The stored query has those.
  'reads', ARRAY(
    SELECT pg_catalog.json_build_object(
      'oid', used.oid::pg_catalog.int8,
      'is_whole', used.oid < '16384' OR pg_catalog.strpos(r.ev_action::pg_catalog.text, ':varattno 0 ') > 0,
      'columns', ARRAY(
        SELECT a.attname FROM pg_catalog.pg_depend d
        JOIN pg_catalog.pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
        WHERE d.classid = r.tableoid AND d.objid = r.oid AND d.refclassid = c.tableoid AND d.refobjid = used.oid ORDER BY 1))
    FROM pg_catalog.pg_rewrite r, LATERAL (
      SELECT DISTINCT m[1]::pg_catalog.oid AS oid
      FROM pg_catalog.regexp_matches(r.ev_action::pg_catalog.text, ':relid ([1-9][0-9]*)', 'g') m) used
    WHERE c.oid >= '16384' AND r.ev_class = c.oid AND used.oid <> c.oid ORDER BY r.oid, used.oid),
  'calls', ARRAY(
    SELECT DISTINCT (SELECT proname FROM pg_catalog.pg_proc WHERE oid = COALESCE(m[1], m[2])::pg_catalog.oid)
    FROM pg_catalog.pg_rewrite r, pg_catalog.regexp_matches(r.ev_action::pg_catalog.text,
      ':funcid ([0-9]+) :funcresulttype [0-9]+ :funcretset [a-z]+ :funcvariadic [a-z]+ :funcformat 0|:(?:agg|win)fnoid ([0-9]+)', 'g') m
    WHERE c.oid >= '16384' AND r.ev_class = c.oid)
)::pg_catalog.text
FROM relations c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
