#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: pg_authid is one table for the whole server, so a REVOKE on it ends a role's access to the password verifiers.
# Seen: its privileges are stored in each database. After the REVOKE, which gives no warning, the role still reads the
# same rows through the database in which it got the GRANT.
# Why it matters: a pooler's role is granted this table in the one database where it looks up passwords. Whoever takes the
# right away, or checks it, from another database is misled.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
sql 5432 'create role pooler' >"$work/log"
sql 5432 'create database lookups' >"$work/log"
PGDATABASE=lookups sql 5432 'grant select on pg_authid to pooler' >"$work/log"
seen 'The output of a REVOKE in another database' "$(sql 5432 'revoke select on pg_authid from pooler')" ''
seen 'The privilege there' "$(sql 5432 "select has_table_privilege('pooler', 'pg_authid', 'select')")" f
read="select count(*) from pg_authid where rolname = 'pooler'"
seen 'Rows that the role reads in the first database' "$(PGDATABASE=lookups PGOPTIONS='-c role=pooler' sql 5432 "$read")" 1
