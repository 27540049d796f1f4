import assert from 'node:assert/strict';
import { once } from 'node:events';
import pg from 'pg';

/**
 * The scenario that every driver runs, each with its own API. `open(url)` must return an object with these methods:
 *
 * - `migrate()` creates the table: id, title (unique), price.
 * - `add(title)` inserts a row and resolves to its id.
 * - `titles()` reads all titles in id order, outside of a transaction.
 * - `raise(id, by)` reads the price, raises it and reads it again, all in one transaction. Resolves to the new price.
 * - `failing(title)` inserts a row in a transaction and then throws.
 * - `stream()` reads all titles in batches, with a cursor or whatever the driver offers for large results.
 * - `close()` disconnects.
 *
 * Plain reads must go to replicas. If FAILOVER is set, the scenario reports when it is halfway and waits for input,
 * which signals that the primary is dead. If CONTINUITY is set, it runs only ordinary transactions until its standard
 * input ends, and must see no error whatever happens to the primary.
 */
export async function scenario(open) {
  const db = await open(process.argv[2]);
  try {
    await db.migrate();
    if (process.env.CONTINUITY) {
      process.stdout.write('begun\n');
      process.stdout.write(`${await runContinuously(db)}\n`);
      return;
    }
    const titles = Array.from({ length: 40 }, (_, i) => `book ${i}`);
    const ids = await Promise.all(titles.map(title => db.add(title)));
    assert.equal(new Set(ids).size, titles.length, 'every row has a unique id');
    const byId = titles.map((title, i) => ({ title, id: ids[i] })).sort((a, b) => a.id - b.id);
    assert.deepEqual(
      await db.titles(),
      byId.map(row => row.title),
      'all rows that were acknowledged are read',
    );

    if (process.env.FAILOVER) {
      process.stdout.write('half way\n');
      await once(process.stdin, 'data');
      process.stdin.destroy();
    }
    for (let i = 0; i < 10; i++) {
      const title = `later ${i}`;
      await addWithRetry(db, title);
      assert.equal((await db.titles()).at(-1), title, 'a read right after a write sees it');
    }

    assert.equal(await db.raise(ids[0], 5), 5, 'a transaction reads its own write');
    assert.equal(await db.raise(ids[0], 5), 10, 'the next transaction reads the committed data');

    const before = await db.titles();
    await assert.rejects(db.failing('never'), 'a transaction that throws fails');
    await assert.rejects(db.add('book 0'), error => sqlStateOf(error) === '23505' || `not a duplicate: ${error}`);
    assert.deepEqual(await db.titles(), before, 'and leaves nothing');

    assert.deepEqual(await db.stream(), before, 'a large result arrives complete, in chunks');
    // Reads go to replicas once the router has loaded the catalog for the new tables. On a slow machine that takes
    // longer than everything above.
    const endMs = performance.now() + 60_000;
    const wanted = (await countReadsOnReplicas()) + 10n;
    while (!process.env.FAILOVER && (await countReadsOnReplicas()) < wanted) {
      assert.ok(performance.now() < endMs, 'reads go to replicas');
      assert.deepEqual(await db.titles(), before, 'a read on a replica sees the same');
    }
    process.stdout.write('ok\n');
  } finally {
    await db.close();
  }
}

async function countReadsOnReplicas() {
  const client = new pg.Client(process.argv[2]);
  await client.connect();
  const { rows } = await client.query('SHOW understudy.servers').finally(() => client.end());
  return rows.filter(({ role }) => role === 'replica').reduce((sum, { reads }) => sum + BigInt(reads), 0n);
}

/**
 * Runs eight concurrent callers, each with its own book. A lost or repeated transaction shows in the next price, and a
 * lost or repeated insert shows in the titles.
 */
async function runContinuously(db) {
  let isStopped = false;
  process.stdin.on('end', () => (isStopped = true)).resume();
  const counts = await Promise.all(
    Array.from({ length: 8 }, async (_, caller) => {
      const id = await db.add(`book ${caller}`);
      const titles = [];
      while (!isStopped) {
        titles.push(`book ${caller}, part ${titles.length + 1}`);
        assert.equal(await raiseWithRetry(db, id), titles.length, 'each transaction has happened once');
        await db.add(titles.at(-1));
      }
      const stored = new Set(await db.titles());
      assert.deepEqual(
        titles.filter(title => !stored.has(title)),
        [],
        'every row that was acknowledged is there',
      );
      return titles.length;
    }),
  );
  return counts.reduce((sum, count) => sum + count, 0);
}

/**
 * Retries on serialization failures. Some drivers run the transaction at SERIALIZABLE, where PostgreSQL itself may
 * abort one of two concurrent ones.
 */
async function raiseWithRetry(db, id) {
  for (;;) {
    try {
      return await db.raise(id, 1);
    } catch (error) {
      if (sqlStateOf(error) !== '40001' || !/could not serialize/.test(`${error} ${error.cause}`)) throw error;
    }
  }
}

let retryCount = 0;

/**
 * Inserts a row. A write in flight when the primary died may have committed (08007) or was rolled back (40001), so the
 * caller checks and retries, at most once.
 */
async function addWithRetry(db, title) {
  try {
    await db.add(title);
  } catch (error) {
    if (!process.env.FAILOVER || !['08007', '40001'].includes(sqlStateOf(error)) || retryCount > 0) throw error;
    retryCount += 1;
    // If the pool has kept the connection of the lost write, the router closes it at the next statement.
    const titles = await db.titles().catch(failure => {
      if (sqlStateOf(failure) !== '57P01') throw failure;
      return db.titles();
    });
    if (!titles.includes(title)) await db.add(title);
  }
}

/**
 * Returns the SQLSTATE, however deeply the driver has wrapped the error. Prisma uses its own code for a unique
 * violation.
 */
function sqlStateOf(error) {
  for (let at = error; at; at = at.cause ?? at.driverError ?? at.original) {
    if (at.code === 'P2002') return '23505';
    if (/^[0-9A-Z]{5}$/.test(at.code)) return at.code;
  }
  return null;
}
