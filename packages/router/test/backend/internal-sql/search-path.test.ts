// Understudy's SQL either runs on a connection whose search path Understudy has set, or resolves nothing through the
// path. Otherwise a database's owner could have a function or operator run with another role's rights.

import { readFileSync } from 'node:fs';
import { loadModule } from 'libpg-query';
import { beforeAll, expect, test } from 'vitest';
import { listProjectFiles } from '../../../../../scripts/project-files.ts';
import { extractExportedSql, extractSql, findPathLookups, findPathLookupsInFragment } from './path-lookups.ts';

const PACKAGES = new URL('../../../../', import.meta.url);
const SOURCES = listProjectFiles('packages', /^packages\/[^/]+\/src\/.*\.ts$/)
  .map(path => path.slice('packages/'.length))
  .map(path => ({ path, text: readFileSync(new URL(path, PACKAGES), 'utf8') }));

/** The SQL of these files runs only on connections with a fixed path, unless a file opens one without. */
const WITH_FIXED_PATH = [
  // postgres/src/client/connection.ts sets it.
  'postgres/',
  'server/',
  'agent/',
  'archive/',
  // pool/internal-connection.ts sets it.
  'core/src/activity/',
  'sql/src/catalog/',
  'proxy/src/activity/',
  'proxy/src/admin/server-source.ts',
  'router/src/catalog/result-type-check.ts',
  'router/src/freshness/commit-visibility.ts',
  'router/src/freshness/position-monitor.ts',
  'router/src/replay/replay-locks.ts',
  'router/src/session/replica-read-monitor.ts',
  'router/src/replay/replay-gate.ts',
  'router/src/topology/sequence-gate.ts',
];
/** These files describe or recognize SQL, and send none. */
const WITHOUT_QUERIES = ['core/src/failover/', 'sql/src/statement/reasons.ts', 'router/src/state/local-commands.ts'];
const opensConnectionWithoutPath = (text: string): boolean =>
  text.includes('keepsSessionDefaults: true') ||
  (/new pg\.(?:Client|Pool)\(|BackendConnection\.open\(/.test(text) && !/search_path(?:=|: ')pg_catalog/.test(text));

beforeAll(() => loadModule());

test.each([
  'f()',
  'FROM t',
  'a::text',
  "'t'::pg_catalog.regclass",
  'a COLLATE "C"',
  'a !~ b',
  '-a',
  'a = ANY (b)',
  'a IN (1, 2)',
  'a IN (SELECT 1)',
  'a < ALL (SELECT 1)',
  'a LIKE b',
  'a BETWEEN 1 AND 2',
  'a IS DISTINCT FROM b',
  'NULLIF(a, b)',
  'CASE a WHEN 1 THEN 2 END',
  'FROM s.a JOIN s.b USING (c)',
  'FROM s.a NATURAL JOIN s.b',
  'a ORDER BY a USING <',
])('the check finds the lookup in SELECT %s', text => {
  expect(findPathLookups(`SELECT ${text}`)).toHaveLength(1);
});

test.each([...WITH_FIXED_PATH, ...WITHOUT_QUERIES])('the check reads %s', prefix => {
  expect(SOURCES.some(({ path }) => path.startsWith(prefix))).toBe(true);
});

test('G16: no internal query resolves a name or operator through a search path that a user controls', () => {
  const checked = SOURCES.filter(
    ({ path, text }) =>
      ![...WITH_FIXED_PATH, ...WITHOUT_QUERIES].some(prefix => path.startsWith(prefix)) ||
      opensConnectionWithoutPath(text),
  );
  // SQL that a checked file imports may run on that file's connections.
  const imported = new Set(
    checked.flatMap(
      ({ text }) =>
        text
          .match(/(?<=^import \{)[^}]+/gm)
          ?.join()
          .match(/\w+/g) ?? [],
    ),
  );
  const fragments = SOURCES.flatMap(source => {
    const { path, text } = source;
    const found = checked.includes(source) ? extractSql(text) : extractExportedSql(text, imported);
    return found.map(parts => ({ path, parts }));
  });
  const problems = fragments.flatMap(({ path, parts }) => {
    const lookups = findPathLookupsInFragment(parts) ?? ['text that does not parse'];
    return lookups.length === 0
      ? []
      : `${path}: ${[...new Set(lookups)].join(', ')} in ${parts.join('…').slice(0, 90)}`;
  });
  expect(fragments.length).toBeGreaterThan(50);
  expect(problems).toEqual([]);
}, 120_000);
