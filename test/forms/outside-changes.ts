// Events in which a person or a tool changes files and servers without telling Understudy.

import { appendFileSync, readdirSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { until } from '../support/wait.ts';
import { type Form, type OrdinaryEvent, queryOnce, withClient } from './form.ts';

/** Edits a file of each server's data directory, and resolves when the servers have reloaded their configuration. */
async function editAndReload(form: Form, file: string, edit: (path: string) => void): Promise<void> {
  for (const server of (await form.servers()).toReversed())
    await withClient(new pg.Client(server), async client => {
      const read = async (sql: string): Promise<string> => (await client.query(`select ${sql}::text as v`)).rows[0].v;
      const loadedAt = await read('pg_conf_load_time()');
      edit(join(await read("current_setting('data_directory')"), file));
      await read('pg_reload_conf()');
      await until('the reload', async () => (await read('pg_conf_load_time()')) !== loadedAt);
    });
}

const append = (form: Form, file: string, ...lines: string[]): Promise<void> =>
  editAndReload(form, file, path => appendFileSync(path, `${lines.join('\n')}\n`));

const CHANGES: Readonly<Record<string, OrdinaryEvent>> = {
  tuning: {
    title: 'A script appends `synchronous_commit = off` and `fsync = off` to each postgresql.conf',
    async run({ form, auditOnceNoticed }) {
      await append(form, 'postgresql.conf', 'synchronous_commit = off', 'fsync = off');
      await auditOnceNoticed();
    },
  },
  'paused-tuning': {
    title: 'A script clears `synchronous_standby_names` while the cluster is paused',
    async run({ form, auditOnceNoticed }) {
      await form.run?.('cluster', 'pause');
      await append(form, 'postgresql.auto.conf', "synchronous_standby_names = ''");
      await auditOnceNoticed().finally(() => form.run?.('cluster', 'resume'));
    },
  },
  'access-rules': {
    title: 'A template replaces each pg_hba.conf with one that lacks the roles of Understudy',
    async run({ form, auditOnceNoticed }) {
      await editAndReload(form, 'pg_hba.conf', path =>
        writeFileSync(path, 'host all postgres,app all scram-sha-256\n'),
      );
      // Only new connections meet the new rules.
      await queryOnce(
        new pg.Client((await form.servers())[0]),
        'select pg_terminate_backend(pid) from pg_stat_replication',
      );
      await auditOnceNoticed();
    },
  },
  'manual-promotion': {
    title: 'A replica is promoted with `pg_promote()`',
    async run({ form, auditOnceNoticed }) {
      const replica = (await form.servers()).at(-1);
      const ask = (sql: string) => queryOnce(new pg.Client(replica), sql);
      const receiver = await ask('select pid from pg_stat_wal_receiver');
      await ask('select pg_promote(false)');
      await auditOnceNoticed();
      await until('the replica streams again', () =>
        ask(`select pid from pg_stat_wal_receiver where pid <> ${receiver}`).catch(() => null),
      );
    },
  },
  'moved-backups': {
    title: 'The base backups are moved out of the archive',
    async run({ form, auditOnceNoticed }) {
      const archive = (await form.claims()).archive!.to;
      for (const name of readdirSync(join(archive, 'base')))
        renameSync(join(archive, 'base', name), `${archive}-${name}`);
      // The archive is listed once a minute.
      await auditOnceNoticed(90_000);
    },
  },
};

/** The proxy alone claims nothing about commits or backups, and repairs no server. */
export const OUTSIDE_CHANGES: Readonly<Record<string, OrdinaryEvent>> = Object.fromEntries(
  Object.entries(CHANGES).map(([name, event]) => [name, { ...event, forms: ['up', 'machines'] }]),
);
