#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a subscriber holds the same xml values as its publisher, so a checksum of doc::text is the same on both.
# Seen: the type's output function drops the declaration, whereas the cast to text returns what was stored. A subscriber therefore stores a shorter
# document. A physical replica keeps the declaration, and a plain SELECT of the column shows the same on all three.
# Why it matters: whatever copies rows through their output changes such values, and a comparison of the rows' output cannot notice.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
replica 5433 5432
server 5434
sql 5432 "create table t (doc xml); insert into t values ('<?xml version=\"1.0\"?><order/>'); create publication p for table t"
sql 5434 'create table t (doc xml)'
sql 5434 "create subscription s connection 'host=$work/data port=5432 user=postgres dbname=postgres' publication p"
within 30 holds 5434 'exists (select from t)'
replayed 5432 5433

both='select doc, doc::text from t'
seen 'The column and its cast on the primary' "$(sql 5432 "$both")" '<order/> <?xml version="1.0"?><order/>'
seen 'On a physical replica' "$(sql 5433 "$both")" '<order/> <?xml version="1.0"?><order/>'
seen 'On a subscriber' "$(sql 5434 "$both")" '<order/> <order/>'
