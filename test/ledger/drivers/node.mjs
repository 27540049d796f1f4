// The drivers of Node.js. The first argument names the package.

import { createInterface } from 'node:readline';
import pg from 'pg';
import postgres from 'postgres';

const inserts = ['debits', 'credits'].map(table => `insert into ${table} (token) values ($1) returning id`);
const ignore = () => undefined;
const pool = new pg.Pool().on('error', ignore).on('connect', client => client.on('error', ignore));
const sql = postgres({ max: 1, onnotice: ignore });

const transactions = {
  async pg(token) {
    const db = await pool.connect();
    try {
      await db.query('begin');
      for (const text of inserts) await db.query(text, [token]);
      await db.query('commit');
      db.release();
    } catch (error) {
      await db.query('rollback').then(() => db.release(), db.release);
      throw error;
    }
  },
  postgres: token =>
    sql.begin(async tx => {
      for (const text of inserts) await tx.unsafe(text, [token], { prepare: true });
    }),
};

for await (const token of createInterface(process.stdin)) {
  try {
    await transactions[process.argv[2]](token);
    console.log('committed');
  } catch (error) {
    console.log(error.constructor.name, error.code ?? '');
  }
}
process.exit();
