// Runs the commands of docs/operating/roles-and-databases.md for one machine.

import { mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { findCodeBlock } from '../../machines/doc-commands.ts';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { Applier } from './harness.ts';

test.runIf(has('openssl'))(
  'the guide takes three services through a new service, a rotation and a leaver',
  async () => {
    const cluster = await TestCluster.start();
    onTestFinished(() => cluster.destroy());
    const applier = new Applier(cluster);
    mkdirSync(join(cluster.parent, 'bin'));
    symlinkSync(UNDERSTUDY_BIN, join(cluster.parent, 'bin', 'understudy'));
    const type = async (words: string): Promise<void> => {
      const env = { PATH: `${cluster.parent}/bin:${process.env['PATH']}`, UNDERSTUDY_DATA: cluster.data };
      expectSuccess(
        await run('bash', ['-e', '-c', findCodeBlock('roles-and-databases.md', words)], { cwd: cluster.parent, env }),
      );
    };
    const as = (user: string, database: string) => ({
      user,
      database,
      password: readFileSync(join(cluster.parent, 'secrets', user), 'utf8').trim(),
    });
    const checkService = async (name: string, other: string): Promise<void> => {
      await applier.query(as(`${name}_owner`, name), 'CREATE TABLE items (id serial)');
      const outcomes = await Promise.all([
        applier.attempt(as(`${name}_app`, name), 'INSERT INTO items DEFAULT VALUES'),
        applier.attempt(as('analyst_1', name), 'TABLE items'),
        applier.attempt(as('analyst_1', name), 'DELETE FROM items'),
        applier.attempt(as(`${name}_app`, other)),
      ]);
      expect(outcomes).toEqual(['ok', 'ok', '42501', '42501']);
    };

    await type('cat > database.yaml');
    await type('mkdir -m 700 secrets');
    await checkService('orders', 'billing');
    await checkService('billing', 'orders');
    await type('for role in search_owner');
    await checkService('search', 'orders');

    const former = as('orders_app', 'orders');
    const service = await applier.connect(former);
    onTestFinished(() => service.end());
    await service.query('BEGIN; INSERT INTO items DEFAULT VALUES');
    await type('> secrets/orders_app');
    expect((await service.query('COMMIT')).command).toBe('COMMIT');
    expect([await applier.attempt(former), await applier.attempt(as('orders_app', 'orders'))]).toEqual(['28P01', 'ok']);

    const analyst = await applier.connect(as('analyst_1', 'orders'));
    await type('absent: true }/');
    await expect(analyst.query('TABLE items')).rejects.toThrow();
    expect(await applier.attempt(as('analyst_1', 'orders'))).toBe('28P01');
    expect((await cluster.status()).verdict).toBe('healthy');
  },
);
