#!/usr/bin/env bash
# npm: sequelize 6.37.8, pg 8.23.1; PostgreSQL 18.6.
# Expected: findOrCreate is a SELECT and, if that finds nothing, an INSERT.
# Seen: the INSERT runs inside a temporary PL/pgSQL function, which Sequelize creates and drops for each new row. A role that may insert rows, but not
# create temporary objects, can call create and findCreateFind, and gets a permission error from findOrCreate.
# Why it matters: an ordinary write changes the system catalog, and leaves its connection with a temporary schema. A pooler or router sees DDL.
. "$(dirname "$0")/lib/postgres.bash"
packages sequelize@6.37.8 pg@8.23.1

server 5432
sql 5432 'create role app login; create table tags (name text primary key); grant select, insert on tags to app'
cat >"$work/insert.mjs" <<'END'
import { DataTypes, Sequelize } from 'sequelize'
const [host, method, name] = process.argv.slice(2)
let definitions = 0
const logging = (text) => (definitions += /create or replace function pg_temp/i.test(text))
const sequelize = new Sequelize('postgres', 'app', '', { dialect: 'postgres', host, logging })
const Tag = sequelize.define('tag', { name: { type: DataTypes.TEXT, primaryKey: true } }, { timestamps: false })
const inserted = Tag[method](method === 'create' ? { name } : { where: { name } })
console.log(await inserted.then(() => `inserted, with ${definitions} temporary functions`, (error) => error.message))
await sequelize.close()
END
insert() { node "$work/insert.mjs" "$work/data" "$@"; }
seen findOrCreate "$(insert findOrCreate a)" 'inserted, with 1 temporary functions'

sql 5432 'revoke temporary on database postgres from public'
seen 'Without TEMPORARY, create' "$(insert create b)" 'inserted, with 0 temporary functions'
seen 'Without TEMPORARY, findCreateFind' "$(insert findCreateFind c)" 'inserted, with 0 temporary functions'
seen 'Without TEMPORARY, findOrCreate' "$(insert findOrCreate d)" 'permission denied to create temporary tables in database "postgres"'
