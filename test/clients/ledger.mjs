// The ORMs as writers of the ledger test; see test/ledger/writers.ts. The arguments name the package and the shape.

import { createInterface } from 'node:readline';
import pg from 'pg';

const [name, shape] = process.argv.slice(2);
const url = process.env.DATABASE_URL;
// Knex logs its warnings to the standard output, which is for outcomes.
const print = console.log;
console.log = console.error;
const ignore = () => undefined;
/** Without these listeners, a closed connection ends the process. */
const createPool = () => new pg.Pool().on('error', ignore).on('connect', client => client.on('error', ignore));
const transaction = (db, work) => db.transaction(work);

/** Each returns `db`, and functions that take `db` or a transaction. `nest` is `begin` unless it is given. */
const libraries = {
  async 'drizzle-orm'() {
    const { drizzle } = await import('drizzle-orm/node-postgres');
    return { db: drizzle(createPool()), begin: transaction, run: (db, text) => db.execute(text) };
  },
  async knex() {
    const { default: knex } = await import('knex');
    const db = knex({ client: 'pg', connection: url });
    return { db, begin: transaction, run: (tx, text) => tx.raw(text) };
  },
  async kysely() {
    const { Kysely, PostgresDialect, sql } = await import('kysely');
    return {
      db: new Kysely({ dialect: new PostgresDialect({ pool: createPool() }) }),
      begin: (db, work) => db.transaction().execute(work),
      // Only transactions that the application ends by itself have an API for savepoints.
      async nest(tx, work) {
        await sql`savepoint nested`.execute(tx);
        try {
          await work(tx);
          await sql`release nested`.execute(tx);
        } catch (error) {
          await sql`rollback to nested`.execute(tx);
          throw error;
        }
      },
      run: (db, text) => sql.raw(text).execute(db),
    };
  },
  async '@mikro-orm/postgresql'() {
    const { MikroORM } = await import('@mikro-orm/postgresql');
    const { em } = await MikroORM.init({ clientUrl: url, discovery: { warnWhenNoEntities: false } });
    return { db: em.fork(), begin: (db, work) => db.transactional(work), run: (db, text) => db.execute(text) };
  },
  async '@prisma/client'() {
    const [{ PrismaPg }, { PrismaClient }] = [await import('@prisma/adapter-pg'), await import('./prisma/client.mjs')];
    return {
      db: new PrismaClient({ adapter: new PrismaPg(createPool()) }),
      begin: (db, work) => db.$transaction(work, { timeout: 120_000, maxWait: 120_000 }),
      run: (db, text) => db.$executeRawUnsafe(text),
    };
  },
  async postgres() {
    const { default: postgres } = await import('postgres');
    return {
      db: postgres({ max: 1, onnotice: ignore }),
      begin: (db, work) => db.begin(work),
      nest: (tx, work) => tx.savepoint(work),
      run: (db, text) => db.unsafe(text),
    };
  },
  async sequelize() {
    const { Sequelize } = await import('sequelize');
    const db = new Sequelize(url, { logging: false });
    return {
      db: undefined,
      begin: (tx, work) => db.transaction({ transaction: tx }, work),
      run: (tx, text) => db.query(text, { transaction: tx }),
    };
  },
  async slonik() {
    const slonik = await import('slonik');
    const run = (db, text) =>
      db.query(slonik.sql.unsafe(Object.freeze(Object.assign([text], { raw: Object.freeze([text]) }))));
    return { db: await slonik.createPool(url), begin: transaction, run };
  },
  async typeorm() {
    const { DataSource } = await import('typeorm');
    const source = await new DataSource({ type: 'postgres', url, installExtensions: false }).initialize();
    return { db: source, begin: transaction, run: (db, text) => db.query(text) };
  },
};

const { db, begin, nest = begin, run } = await libraries[name]();
for await (const token of createInterface(process.stdin)) {
  const insert = async (tx, table) => await run(tx, `insert into ${table} (token) values ('${token}')`);
  const insertNested = async tx => await nest(tx, inner => insert(inner, 'credits'));
  const transactions = {
    async nested(tx) {
      await insert(tx, 'debits');
      await insertNested(tx);
    },
    async caught(tx) {
      await insert(tx, 'debits');
      for (let row = 0; row < 2; row++) await insertNested(tx).catch(console.error);
    },
    async careless(tx) {
      for (const table of ['debits', 'credits']) await insert(tx, table).catch(console.error);
    },
  };
  try {
    await (shape === 'autocommit' ? insert(db, 'debits') : begin(db, transactions[shape]));
    print('committed');
  } catch (error) {
    print(error.constructor.name, (error.cause ?? error.original ?? error).code ?? '');
  }
}
process.exit();
