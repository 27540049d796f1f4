#!/usr/bin/env bash
# PostgreSQL 18.6.
# Expected: a table that a setup script creates in single-user mode is a table like any other.
# Seen: in a new data directory it gets an OID below 16384, like the objects of initdb, and a publication FOR ALL TABLES
# leaves it out without a word.
# Why it matters: single-user mode is a way to prepare a server before it listens, and many tools take that OID for the
# border between PostgreSQL's objects and the user's.
. "$(dirname "$0")/lib/postgres.bash"

as_account cp -a new 5401
echo 'create table early (id int primary key)' | as_account "$programs/postgres" --single -D 5401 postgres >"$work/log" 2>&1
server 5401
sql 5401 'create table late (id int primary key); create publication everything for all tables'
seen 'The OID of the early table is below 16384' "$(sql 5401 "select 'early'::regclass::oid < 16384")" t
seen 'The published tables' "$(sql 5401 'select tablename from pg_publication_tables')" late
