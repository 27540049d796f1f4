// The events of an ordinary year. The table in docs/operating/forms.md is generated from them.

import assert from 'node:assert/strict';
import { randomInt, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { until } from '../support/wait.ts';
import { type EventContext, type OrdinaryEvent, POOL_SIZE, queryOnce, type Role, withClient } from './form.ts';
import { OUTSIDE_CHANGES } from './outside-changes.ts';

const CUT_MS = 12_000;
const OLD_PASSWORD =
  'Sessions that logged in with the old password must reconnect, because the proxy cannot open further server connections for them.';
const ONE_ADDRESS =
  "The router and the servers share one address, so the suite cuts the application's link and the replication instead.";
const PROVIDER =
  'The provider promotes. No acknowledged write is lost only if its replication is synchronous, as in the suite.';

const REPLACED =
  'The proxy closes its clients, because the new servers do not continue the WAL of the old ones. The suite stops writing meanwhile.';

async function replaceServers({ form, reconnectAfter }: EventContext, change: () => Promise<void>): Promise<void> {
  await reconnectAfter(() =>
    withClient(form.client(), async client => {
      const [[error]] = await Promise.all([once(client, 'error'), change()]);
      assert.equal(error.code, '57P01');
    }),
  );
}

const cutOff = (role: Role): OrdinaryEvent => ({
  title: `The link to ${role === 'primary' ? 'the primary' : 'a replica'} drops all packets for ${CUT_MS / 1000} s`,
  mayFailWrites: role === 'primary' ? ['machines', 'proxy'] : [],
  limits: { up: ONE_ADDRESS },
  async run({ form }) {
    const heal = await form.cut(role);
    await sleep(CUT_MS).finally(heal);
  },
});

export const EVENTS: Readonly<Record<string, OrdinaryEvent>> = {
  'replica-restart': { title: 'A replica restarts', run: ({ form }) => form.restart('replica') },
  'primary-restart': {
    title: 'The primary restarts',
    mayFailWrites: ['proxy'],
    run: ({ form }) => form.restart('primary'),
  },
  switchover: {
    title: 'A switchover',
    mayFailWrites: ['proxy'],
    run: ({ form }) => form.switchOver(),
  },
  failover: {
    title: 'A failover',
    mayFailWrites: ['up', 'machines', 'proxy'],
    limits: { proxy: PROVIDER },
    run: ({ form }) => form.failOver(),
  },
  replica: {
    title: 'A replica is added, and one is removed',
    async run({ form, recover }) {
      await form.addReplica();
      await recover();
      await form.removeReplica();
    },
  },
  password: {
    title: "The application's password changes",
    limits: { up: OLD_PASSWORD, machines: OLD_PASSWORD, proxy: OLD_PASSWORD },
    run: ({ form, reconnectAfter }) =>
      reconnectAfter(async () => {
        const password = randomUUID();
        await queryOnce(new pg.Client((await form.servers())[0]), `alter role app password '${password}'`);
        const previous = form.usePassword(password);
        await until('the new password works', () => queryOnce(form.client(), 'select 1').catch(() => null));
        await assert.rejects(queryOnce(form.client(previous), 'select 1'), { code: '28P01' });
      }),
  },
  certificate: { title: 'A certificate is renewed', run: ({ form }) => form.renewCertificate() },
  setting: {
    title: 'A setting of PostgreSQL and one of the router change',
    async run({ form, recover }) {
      const read = (client: pg.Client) => client.query("select 'a'::bytea::text as text from lists limit 1");
      await withClient(form.client(), async client => {
        const isHex = (await read(client)).rows[0].text !== 'a';
        await form.setParameter('bytea_output', isHex ? 'escape' : 'hex');
        await recover();
        for (let i = 0; i < 20; i++) assert.equal((await read(client)).rows[0].text, isHex ? 'a' : '\\x61');
      });
      const ms = randomInt(1001, 1_000_000);
      await form.setMaxLag(ms);
      await until(
        'the router has the setting',
        async () => (await queryOnce(form.client(), 'show understudy.max_lag_ms')) === String(ms),
      );
    },
  },
  migration: {
    title: 'A migration changes a table that is in use',
    async run({ form }) {
      const migrate = (sql: string) => queryOnce(form.client(), sql);
      await withClient(form.client(), async reader => {
        const listColumns = async () =>
          (await reader.query('select * from lists where key = $1', [0])).fields.map(({ name }) => name);
        await listColumns();
        await migrate(
          'begin; alter table lists add rank int default 7; create table ranks as select 7 as rank; commit',
        );
        assert.deepEqual(await listColumns(), ['key', 'items', 'rank']);
        await migrate('create index concurrently on lists (rank)');
        await migrate('alter table lists alter rank type bigint');
        assert.equal((await reader.query('select from lists join ranks using (rank) where key = 0')).rowCount, 1);
        await migrate('alter table lists drop rank; drop table ranks');
        assert.deepEqual(await listColumns(), ['key', 'items']);
      });
    },
  },
  'full-pool': {
    title: 'Three times as many transactions as the pool has connections',
    async run({ form }) {
      const pool = form.pool();
      const visit = async (_: unknown, id: number): Promise<void> => {
        await pool.query(`begin; insert into visits values (${id}); select pg_sleep(0.5); commit`);
        assert.equal((await pool.query('select from visits where id = $1', [id])).rowCount, 1);
      };
      await pool.query('drop table if exists visits; create table visits (id int)');
      await Promise.all(Array.from({ length: 3 * POOL_SIZE }, visit)).finally(() => pool.end());
    },
  },
  'replica-cut': cutOff('replica'),
  'primary-cut': cutOff('primary'),
  ...OUTSIDE_CHANGES,
  'blue-green': {
    title: 'A blue/green switch, and its rollback',
    steps: 2,
    forms: ['proxy'],
    limits: { proxy: REPLACED },
    async run(context) {
      const { switchToCopy, switchBack, discardPrevious } = context.form.hosted!;
      await replaceServers(context, () => switchToCopy('current'));
      await context.recover();
      await replaceServers(context, switchBack);
      await discardPrevious();
    },
  },
  'major-upgrade': {
    title: "A provider's major upgrade, after a failover",
    steps: 3,
    forms: ['proxy'],
    mayFailWrites: ['proxy'],
    limits: { proxy: REPLACED },
    async run(context) {
      const { switchToCopy, upgrade, discardPrevious } = context.form.hosted!;
      await replaceServers(context, () => switchToCopy('older'));
      await discardPrevious();
      await context.recover();
      await context.form.failOver();
      await context.recover();
      await replaceServers(context, upgrade);
      await discardPrevious();
    },
  },
};
