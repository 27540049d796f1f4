#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a prepared statement is parsed again when a definition changes that it uses, so an INSERT of 'paid' stores 'paid'.
# Seen: after the label was renamed and given anew, it stores the renamed one, without an error. DISCARD PLANS mends it.
# Why it matters: drivers and poolers prepare statements unasked. After such a migration their connections write other values than new ones do.
. "$(dirname "$0")/lib/postgres.bash"

server 5432
# stored [STATEMENT…]: what the prepared INSERT writes after the migration, and after these.
stored() {
  sql 5432 "drop type if exists state cascade; drop table if exists orders; create type state as enum ('paid'); create table orders (s state)"
  session 5432 "prepare pay as insert into orders values ('paid') returning s" 'execute pay' \
    "alter type state rename value 'paid' to 'paid_in_cash'" "alter type state add value 'paid'" "$@" 'execute pay /* again */'
}
seen "An INSERT of 'paid' stores" "$(stored)" paid_in_cash
seen 'After DISCARD PLANS it stores' "$(stored 'discard plans')" paid
