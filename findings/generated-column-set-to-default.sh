#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: UPDATE … SET generated_column = DEFAULT, the only assignment that such a column allows, computes it again.
# Seen: the statement updates the row and keeps the old value. Assigning a source column to itself computes the new one.
# Why it matters: it is the obvious repair for a stored tsvector after a dictionary or a stemmer has changed.
. "$(dirname "$0")/lib/postgres.bash"

server 5401
sql 5401 "create text search configuration shop (copy = simple);
  create table notes (body text, words tsvector generated always as (to_tsvector('shop', body)) stored);
  insert into notes values ('running');
  alter text search configuration shop alter mapping for asciiword with english_stem"
seen 'After SET words = DEFAULT' "$(sql 5401 'update notes set words = default returning words')" "'running':1"
seen 'After SET body = body' "$(sql 5401 'update notes set body = body returning words')" "'run':1"
