import { existsSync } from 'node:fs';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

async function versionOf(cluster: TestCluster): Promise<string> {
  const client = cluster.client();
  await client.connect();
  const { rows } = await client.query('show server_version');
  await client.end();
  return rows[0].server_version as string;
}

it.for([
  {
    options: ['--postgres', '19'],
    version: /^19/,
    isAvailable: true,
    another: ['--postgres', '18'],
  },
  {
    options: ['--provider', 'conda', '--postgres', '17'],
    version: /^17/,
    isAvailable: has('micromamba'),
    another: ['--provider', 'embedded', '--postgres', '18'],
  },
  {
    options: ['--provider', 'system', '--postgres', '15'],
    version: /^15/,
    isAvailable: has('postgresql-15'),
    another: ['--provider', 'embedded', '--postgres', '18'],
  },
])(
  'a cluster created with $options finds its PostgreSQL binaries again without those options',
  async ({ options, version, isAvailable, another }, { skip }) => {
    skip(!isAvailable);
    const cluster = await TestCluster.prepare();
    const first = await cluster.up('--replicas', '1', ...options);
    try {
      expectSuccess(first);
      expect(await versionOf(cluster)).toMatch(version);
      expect((await cluster.command('down')).code).toBe(0);
      const other = await cluster.up(...another);
      expect([other.code, other.stderr]).toEqual([1, expect.stringMatching(/data of PostgreSQL 1[579]/)]);
      expect((await cluster.up()).code).toBe(0);
      expect(await versionOf(cluster)).toMatch(version);
    } finally {
      await cluster.destroy();
    }
  },
);

it('`up` reports missing binaries, and creates nothing', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const { stderr } = await cluster.up('--provider', 'system', '--bin-dir', cluster.parent);
  expect([stderr, existsSync(cluster.data)]).toEqual([expect.stringContaining('holds no postgres'), false]);
});
