// The drivers of Node.js. The first argument names the package.

import pg from 'pg';
import postgres from 'postgres';

const [name, token] = process.argv.slice(2);
const inserts = ['debits', 'credits'].map(table => `insert into ${table} (token) values ($1) returning id`);

const transactions = {
  async pg() {
    const db = new pg.Client().on('error', () => undefined);
    await db.connect();
    await db.query('begin');
    for (const text of inserts) await db.query(text, [token]);
    await db.query('commit');
  },
  postgres: () =>
    postgres({ onnotice: () => undefined }).begin(async sql => {
      for (const text of inserts) await sql.unsafe(text, [token], { prepare: true });
    }),
};

try {
  await transactions[name]();
  console.log('committed');
} catch (error) {
  console.log(error.constructor.name, error.code ?? '');
}
process.exit();
