// The database that PostgreSQL's regression suite leaves behind goes through a logical import and a major upgrade. Each
// difference in its dump or its rows must have been announced, or have its reason here.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { choosePostgresOsAccount } from '@understudy/os';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { ensureCondaBinaries } from '../../../packages/postgres/src/install/conda.ts';
import { getDebianSource } from '../../apps/debian-source.ts';
import { type Contents, readContents } from '../../regress/contents.ts';
import { runSuite } from '../../regress/run.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { hasSystemWith } from '../../support/requirements.ts';

const TIMEOUT_MS = 900_000;
const UPGRADE = ['cluster', 'upgrade', '--postgres', '18', '--yes'];

/** PostgreSQL 18 cannot hold these objects. The upgrade must name each, and the statement removes it. */
const REFUSED = {
  'public.tab_core_types.aclitem': 'ALTER TABLE tab_core_types DROP aclitem',
  'public.gtest_normal_child': 'DROP TABLE gtest_normal_child, gtest_normal_child2',
};

/** The ways in which the two versions print the same definition: the entries, the text, and its replacement. */
const SPELLINGS: readonly (readonly [RegExp, RegExp, string])[] = [
  // From 16 on, a query of one table does not qualify its columns.
  [/^(VIEW|MATERIALIZED VIEW|RULE|FUNCTION) /, /"[^"]+"\.(?="[^"]+"(?![.(]))/g, ''],
  // XMLSERIALIZE has this option from 16 on, and it is the default.
  [/^VIEW /, / NO INDENT/g, ''],
  // JSON is a keyword from 17 on.
  [/./, /"json"/g, 'json'],
  // NOT NULL constraints have names from 18 on.
  [/^TABLE /, / CONSTRAINT "[^"]+"(?= NOT NULL)/g, ''],
];

/** This view draws a new sample on each read (TABLESAMPLE without REPEATABLE). Only its definition is compared. */
const RANDOM_ROWS = 'ROWS public.test_tablesample_v2';

const REASONS = { 'ACL public.TABLE "datdba_only"': 'the owner has the privilege MAINTAIN, which 17 has added' };
const IMPORT_REASONS = { ...REASONS, 'ROWS public.mvtest_bb': 'the import refreshes this outdated materialized view' };

function listUnannounced(before: Contents, after: Contents, announcements: string): string[] {
  const read = (contents: Contents, key: string): string | undefined =>
    SPELLINGS.reduce((text, [keys, from, to]) => (keys.test(key) ? text?.replace(from, to) : text), contents.get(key));
  const lines = readFileSync(announcements, 'utf8').split('\n');
  const isAnnounced = (key: string): boolean =>
    lines.some(line => line.startsWith(`${key.replace(/^(TABLE|ROWS)/, 'table')} (database regression)`));
  return [...new Set([...before.keys(), ...after.keys()])]
    .filter(key => key !== RANDOM_ROWS && read(before, key) !== read(after, key) && !isAnnounced(key))
    .sort();
}

async function getUrl(cluster: TestCluster, database: string): Promise<URL> {
  const { stdout } = await cluster.command('url', '--role', 'primary');
  return Object.assign(new URL(stdout.trim()), { pathname: `/${database}` });
}

describe.runIf(hasSystemWith('micromamba', 'postgresql-15'))('the regression database', { timeout: TIMEOUT_MS }, () => {
  let cluster: TestCluster;
  let original: Contents;
  const read = async (from: TestCluster): Promise<Contents> =>
    readContents(
      await ensureCondaBinaries(18, await choosePostgresOsAccount()),
      (await getUrl(from, 'regression')).href,
    );

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '15', '--replicas', '0'));
    const { parent } = cluster;
    // The suite runs without its C functions, because a library serves only one major version.
    const suite = { inputs: join(await getDebianSource('postgresql-15', '15'), 'src/test/regress'), libraries: parent };
    await runSuite(suite, [], parent, await getUrl(cluster, 'postgres'), join(parent, 'results'));
    const client = new pg.Client((await getUrl(cluster, 'regression')).href);
    await client.connect();
    for (const [name, removal] of Object.entries(REFUSED)) {
      expect(await cluster.command(...UPGRADE)).toMatchObject({ code: 6, stderr: expect.stringContaining(name) });
      await client.query(removal);
    }
    await client.end();
    original = await read(cluster);
    expect(original.size).toBeGreaterThan(2000);
    expect(original.get('ROWS public.tenk1')).toMatch(/^10000 rows/);
  }, TIMEOUT_MS);
  afterAll(() => cluster.destroy());

  it('G14: differs after a logical import only as announced', async () => {
    const copy = await TestCluster.prepare();
    onTestFinished(() => copy.destroy());
    const from = (await getUrl(cluster, 'postgres')).href;
    expectSuccess(await copy.up('--from', from, '--provider', 'conda', '--postgres', '18', '--replicas', '0'));
    const file = join(copy.data, 'import-differences.txt');
    expect(listUnannounced(original, await read(copy), file)).toEqual(Object.keys(IMPORT_REASONS));
  });

  it('G14: differs after a major upgrade only as announced', async () => {
    expectSuccess(await cluster.command(...UPGRADE));
    const file = join(cluster.data, 'log/upgrade-differences.txt');
    expect(listUnannounced(original, await read(cluster), file)).toEqual(Object.keys(REASONS));
  });
});
