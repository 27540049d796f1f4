#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a date in a prepared statement has the time zone of the PREPARE, or else that of each EXECUTE.
# Seen: it keeps the first zone until the search path leads to other schemas. A change of role converts it again too, but only if the table has row security. A path that is spelled differently does not.
# Why it matters: a pooler that prepares the statement again on another backend must choose the same zone, or a write changes other rows.
. "$(dirname "$0")/lib/postgres.bash"

server 1
sql 1 'create schema other; create role tenant; create table plain as select 1; create table guarded as select 1;
  alter table guarded enable row level security; create policy everything on guarded using (true);
  grant select on plain, guarded to tenant'
hour() {
  session 1 "set timezone = 'UTC'" \
    "prepare p as select extract(hour from '2025-01-01'::timestamptz at time zone 'UTC') from $1" \
    "set timezone = 'Asia/Tokyo'" "$2" 'execute p'
}
seen 'Its hour in UTC after a change of the zone' "$(hour plain select)" 0
seen 'With a missing schema on the path' "$(hour plain 'set search_path = missing, public')" 0
seen 'With an empty schema on the path' "$(hour plain 'set search_path = other, public')" 15
seen 'As another role' "$(hour plain 'set role tenant')" 0
seen 'As another role, with row security' "$(hour guarded 'set role tenant')" 15
