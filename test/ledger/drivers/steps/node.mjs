// One client of node-postgres.

import { createInterface } from 'node:readline';
import pg from 'pg';

let db;
for await (const line of createInterface(process.stdin)) {
  const [step, table, token] = line.split(' ');
  try {
    if (step === 'connect') {
      db = new pg.Client().on('error', console.error);
      await db.connect();
    } else if (step === 'insert') await db.query(`insert into ${table} (token) values ($1) returning id`, [token]);
    else await db.query(line);
    console.log('ok');
  } catch (error) {
    console.log(error.constructor.name, error.code ?? '');
  }
}
process.exit();
