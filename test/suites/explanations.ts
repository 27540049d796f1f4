// The outside tests that may differ through the router.

import { words } from './suite.ts';

const isolation = (tests: string): string[] => words(tests).map(test => `isolation/isolation_schedule/${test}`);

/** For a row of test/twin/may-differ.ts, given by the start of its `what`: its tests, as `suite/module/test`. */
export const EXPLANATIONS: Readonly<Record<string, readonly string[]>> = {
  // These expect a plain read to wait for DDL, or DDL for a read. They differ only if that read runs on a replica.
  'Locks and reads': isolation(`alter-table-4 detach-partition-concurrently-1 detach-partition-concurrently-2
    detach-partition-concurrently-3 detach-partition-concurrently-4 reindex-concurrently timeouts truncate-conflict`),
  'The sender of a notification': [
    'asyncpg/listeners/TestListeners::test_listen_02',
    'asyncpg/listeners/TestListeners::test_listen_notletters',
    // This test also expects that a lone BEGIN keeps notifications in the queue; see 'When a transaction begins'.
    ...isolation('async-notify'),
  ],
  'PREPARE and the protocol': ['asyncpg/prepare/TestPrepare::test_prepare_explicitly_named'],
  'An error early in a large batch': ['asyncpg/execute/TestExecuteMany::test_executemany_server_failure_during_writes'],
  'Usage statistics': isolation('stats'),
};
