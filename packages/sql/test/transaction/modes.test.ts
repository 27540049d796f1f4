import { describe, expect, test } from 'vitest';
import {
  buildBeginStatements,
  canRunTransactionOnReplica,
  getModesIfOnlySetTransaction,
  getSoleTransactionControl,
  isReplicaSafeInTransaction,
  mergeTransactionModes,
  type ParsedQuery,
  SqlClassifier,
  type TransactionModes,
  UNSPECIFIED_TRANSACTION_MODES,
} from '../../src/index.ts';
import { loadParser } from '../parser.ts';

const classifier = new SqlClassifier({ parser: await loadParser() });
const parsed = (sql: string): ParsedQuery => classifier.classifyText(sql).parsed;

/** Returns the transaction's modes after the router has processed these queries in order. */
function modesAfter(...texts: readonly string[]): TransactionModes {
  return texts.reduce((modes, sql) => {
    const control = getSoleTransactionControl(parsed(sql));
    return mergeTransactionModes(
      modes,
      control?.kind === 'begin'
        ? control.modes
        : (getModesIfOnlySetTransaction(parsed(sql)) ?? UNSPECIFIED_TRANSACTION_MODES),
    );
  }, UNSPECIFIED_TRANSACTION_MODES);
}

describe('a transaction that a replica can run', () => {
  test.each([
    ['BEGIN READ ONLY'],
    ['START TRANSACTION READ ONLY'],
    ['begin transaction isolation level repeatable read, read only'],
    ['BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY DEFERRABLE'],
    ['BEGIN', 'SET TRANSACTION READ ONLY'],
    ['BEGIN READ WRITE', 'SET transaction_read_only = on'],
  ])('%s %s', (...texts) => {
    expect(canRunTransactionOnReplica(modesAfter(...texts))).toBe(true);
  });

  test.each([
    ['BEGIN'],
    ['BEGIN READ ONLY, READ WRITE'],
    ['BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE'],
    ['BEGIN READ ONLY', 'SET TRANSACTION READ WRITE'],
    ['BEGIN READ ONLY', 'SET TRANSACTION ISOLATION LEVEL SERIALIZABLE'],
  ])('not %s %s', (...texts) => {
    expect(canRunTransactionOnReplica(modesAfter(...texts))).toBe(false);
  });

  test('uses the session defaults for unspecified modes', () => {
    const may = (begin: string, isolation: string | null): boolean =>
      canRunTransactionOnReplica(modesAfter(begin), { readOnly: true, isolation });
    expect([may('BEGIN', 'read committed'), may('BEGIN READ WRITE', 'read committed')]).toEqual([true, false]);
    expect([may('BEGIN', 'serializable'), may('BEGIN', null)]).toEqual([false, false]);
    expect(may('BEGIN ISOLATION LEVEL REPEATABLE READ', 'serializable')).toBe(true);
  });
});

test.each([
  ['BEGIN', 'BEGIN'],
  ['START TRANSACTION READ ONLY', 'BEGIN READ ONLY'],
  [
    'BEGIN ISOLATION LEVEL SERIALIZABLE, READ WRITE, NOT DEFERRABLE',
    'BEGIN ISOLATION LEVEL SERIALIZABLE, READ WRITE, NOT DEFERRABLE',
  ],
])('%s begins with %s', (text, statement) => {
  expect(buildBeginStatements(modesAfter(text), UNSPECIFIED_TRANSACTION_MODES)).toEqual([statement]);
});

test('reproduces inherited modes with AND CHAIN', () => {
  const [inherited, modes] = [modesAfter('BEGIN READ ONLY'), modesAfter('BEGIN READ WRITE, DEFERRABLE')];
  expect(buildBeginStatements(inherited, inherited)).toEqual(['BEGIN READ ONLY', 'ROLLBACK AND CHAIN']);
  expect(buildBeginStatements(modes, inherited)).toEqual([
    'BEGIN READ ONLY',
    'ROLLBACK AND CHAIN',
    'SET TRANSACTION READ WRITE, DEFERRABLE',
  ]);
});

describe('within a read-only transaction on a replica', () => {
  test.each([
    'SELECT 1',
    'SELECT * FROM t',
    'SAVEPOINT a',
    'ROLLBACK TO a',
    'COMMIT',
    "SET LOCAL work_mem = '1MB'",
    'SHOW work_mem',
    'DECLARE c CURSOR FOR SELECT * FROM t',
    'FETCH 10 FROM c',
    'COPY t TO STDOUT',
  ])('%s can run', sql => {
    expect(isReplicaSafeInTransaction(parsed(sql))).toBe(true);
  });

  test.each([
    'INSERT INTO t VALUES (1)',
    "SELECT nextval('s')",
    'SELECT unknown_function()',
    'SELECT pg_export_snapshot()',
    "SET TRANSACTION SNAPSHOT '1'",
    'SELECT pg_advisory_lock(1)',
    'SELECT pg_advisory_unlock(1)',
    'DECLARE c CURSOR WITH HOLD FOR SELECT 1',
    'DECLARE c CURSOR FOR SELECT unknown_function()',
    'PREPARE p AS SELECT 1',
    'EXECUTE p',
    'LISTEN a',
    'DO $$ BEGIN END $$',
    'SELECT 1; SELECT pg_export_snapshot()',
    'this is no SQL',
  ])('%s needs the primary', sql => {
    expect(isReplicaSafeInTransaction(parsed(sql))).toBe(false);
  });
});
