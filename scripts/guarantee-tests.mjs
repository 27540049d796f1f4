// The tests with servers that `npm test` runs. All others of the quick tier belong to `npm run test:more`.

import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const ROOT = fileURLToPath(new URL('..', import.meta.url));

/**
 * The beginnings of the titles of tests or suites. Each must be the only one for some guarantee, which keeps the list
 * short. A listed test runs without the others of its file, and they run without it.
 */
export const GUARANTEE_TESTS = [
  'G1: a write runs on the primary',
  "G2, G3, G5: the primary's agent and PostgreSQL freeze",
  'G4: a read after a write sees it',
  'G6: a transaction continues after errors in parse analysis',
  'G7: a failover loses the WAL that the replica lacked',
  'G8: the last running server is not wiped',
  'G9: a commit in flight',
  'G10: lag fails no read-only transaction',
  'G11: while replay waits for an export',
  'G12: a restore has every commit up to the target time',
  'G13: reads return to the replicas',
  'G14: reads that hang on one replica',
  'G15: a slow promotion is allowed to finish',
  'G16: a REVOKE reaches reads',
  'G17: a clone outlasts the retained WAL',
  'G18: a replication client of a former primary is disconnected',
  'G19: `config set` changes what the cluster does',
  'G20: reads and logins go on',
];

/** Returns `{ file, text }` for each quick test file of the stages with servers. `file` is an absolute path. */
export function readServerTests(path = '') {
  return readdirSync(join(ROOT, path), { withFileTypes: true }).flatMap(entry => {
    const name = join(path, entry.name);
    if (!/^(test|packages)(\/|$)/.test(name) || entry.name === 'node_modules') return [];
    if (entry.isDirectory()) return readServerTests(name);
    if (!/^(test|.*\/integration)\/.*(?<!\.slow)\.test\.ts$/.test(name)) return [];
    return { file: join(ROOT, name), text: readFileSync(join(ROOT, name), 'utf8') };
  });
}
