// Copies the contents of unlogged tables and sequences from the external server (the "source") into its physical copy
// (the "target"). Neither a base backup nor the WAL includes them.

import pg from 'pg';
import { type Connection, type Endpoint, type QueryRow, withConnection } from '../client/connection.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';

const UNLOGGED_RELATIONS_SQL = `SELECT oid, oid::regclass::text AS name, relkind AS kind, current_setting('server_encoding') AS encoding
  FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') ORDER BY relkind = 'S', oid`;

/** Values travel as text, so both sessions need the same, unambiguous formats. */
const FORMAT_SQL = `SET datestyle = ISO; SET intervalstyle = postgres; SET extra_float_digits = 3; SET lc_monetary = 'C';
  SET xmloption = content; SET array_nulls = on; SET row_security = off;
  SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'`;

/** An unlogged table or sequence that is empty in the copy, although it may not be on the source. */
export interface UncopiedRelation {
  /** The name for messages, which includes the database. */
  readonly name: string;
  readonly reason: string;
}

/**
 * Fills the unlogged relations of all databases, each database from one snapshot. `target` must be a superuser's
 * endpoint. Returns the relations that could not be copied, for example because the source is a replica or has been
 * shut down. Throws the target's connection errors, and the signal's reason.
 */
export async function copyUnloggedData(
  source: Endpoint,
  target: Endpoint,
  signal: AbortSignal,
): Promise<readonly UncopiedRelation[]> {
  const uncopied: UncopiedRelation[] = [];
  const options = { timeoutMs: null, applicationName: 'understudy_copy', signal };
  for (const database of await queryColumn(
    target,
    'SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2',
  )) {
    const remaining = [...(await runStatements({ ...target, database }, [UNLOGGED_RELATIONS_SQL]))];
    const giveUp = (relations: readonly QueryRow[], { message: reason }: Error): void => {
      signal.throwIfAborted();
      uncopied.push(...relations.map(({ name }) => ({ name: `${name} (database ${database})`, reason })));
    };
    const copyRemaining = async (from: Connection, to: Connection): Promise<void> => {
      await from.query(`${FORMAT_SQL}; SET lock_timeout = '1min'`);
      await to.query(`${FORMAT_SQL}; SET session_replication_role = replica`);
      await from.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1; SAVEPOINT start');
      for (; remaining[0]; remaining.shift())
        await copyRelation(from, to, remaining[0]).catch(async (error: Error) => {
          await to.query('ROLLBACK');
          await from.query('ROLLBACK TO start');
          giveUp(remaining.slice(0, 1), error);
        });
    };
    if (remaining.length === 0) continue;
    await withConnection({ ...source, database, protocol: 'sql' }, options, from =>
      withConnection({ ...target, database, protocol: 'sql' }, options, to => copyRemaining(from, to)),
    ).catch((error: Error) => giveUp(remaining, error));
  }
  return uncopied;
}

async function copyRelation(from: Connection, to: Connection, { oid, name, kind, encoding }: QueryRow): Promise<void> {
  if (kind === 'S') {
    const [[state] = []] = await from.query(`SELECT last_value, is_called FROM ${name}`);
    await to.query(`SELECT setval(${oid}, ${BigInt(state!['last_value']!)}, ${state!['is_called'] === 't'})`);
    return;
  }
  // ALWAYS and REPLICA triggers fire even with session_replication_role = replica, but have fired on the source.
  const [, triggers = []] = await to.query(
    `BEGIN; SELECT format('ALTER TABLE ONLY %s DISABLE TRIGGER %I', tgrelid::regclass, tgname) AS disable,
      format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I', tgrelid::regclass, CASE tgenabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, tgname) AS enable
    FROM pg_trigger WHERE tgrelid = ${oid} AND tgenabled IN ('A', 'R')`,
  );
  for (const { disable } of triggers) await to.query(disable!);
  const copyOptions = `(ENCODING ${pg.escapeLiteral(encoding!)})`;
  await pipeCopy(from, `COPY ${name} TO STDOUT ${copyOptions}`, to, `COPY ${name} FROM STDIN ${copyOptions}`);
  for (const { enable } of triggers) await to.query(enable!);
  await to.query('COMMIT');
}

/** The methods of the driver's connection for COPY FROM STDIN, which its type declarations omit. */
interface CopyInConnection {
  sendCopyFromChunk(chunk: Buffer): void;
  endCopyFrom(): void;
  sendCopyFail(message: string): void;
}

/** Streams the output of one COPY into another. The source's socket is paused while the target's is full. */
async function pipeCopy(from: Connection, copyOut: string, to: Connection, copyIn: string): Promise<void> {
  const resume = (): unknown => from.stream.resume();
  let sent: Promise<void> = Promise.resolve();
  const send = (input: CopyInConnection): void => {
    const handleCopyData = ({ chunk }: { readonly chunk: Buffer }): void => {
      input.sendCopyFromChunk(chunk);
      if (to.stream.writableNeedDrain) from.stream.pause();
    };
    sent = runCopy(from, copyOut, { handleCopyData }).then(
      () => input.endCopyFrom(),
      (error: Error) => {
        input.sendCopyFail('the source failed');
        throw error;
      },
    );
    sent.catch(() => undefined);
  };
  to.stream.on('drain', resume).on('close', resume);
  try {
    await runCopy(to, copyIn, { handleCopyInResponse: send });
  } finally {
    // The source's error, if there is one, is the cause of the target's.
    await sent.finally(() => to.stream.off('drain', resume).off('close', resume));
    resume();
  }
}

function runCopy({ client }: Connection, sql: string, handlers: object): Promise<void> {
  return new Promise((resolve, reject) => {
    const query = new pg.Query(sql, error => (error ? reject(error) : resolve()));
    client.query(Object.assign(query, handlers));
  });
}
