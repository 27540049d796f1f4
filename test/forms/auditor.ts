// Tests what `status` claims by trying it. The auditor reads the public JSON document, and imports none of the code
// that makes it, so that the two cannot share a wrong belief.

import { randomUUID } from 'node:crypto';
import pg from 'pg';
import { TestCluster } from '../support/cluster.ts';
import { signalAll } from '../support/freeze.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { type Claims, type Form, queryOnce, withClient } from './form.ts';

/** A commit that some other standby acknowledges is seen to wait too, but not in this many polls. */
const WAITING_POLLS = 5;

interface Audit {
  isClaimed(claims: Claims): boolean;
  /** Rejects with the evidence against the claim. */
  test(form: Form): Promise<unknown>;
}

const isRestorable = ({ archive }: Claims): boolean => archive?.why === null && archive.oldestAtMs !== null;

const AUDITS: Readonly<Record<string, Audit>> = {
  healthy: { isClaimed: ({ verdict }) => verdict === 'healthy', test: logInAndWrite },
  protected: { isClaimed: ({ durability }) => durability?.protected === true, test: commitWithoutReplicas },
  restorable: { isClaimed: isRestorable, test: restoreArchive },
};

export const listClaims = (claims: Claims): readonly string[] =>
  Object.entries(AUDITS).flatMap(([name, { isClaimed }]) => (isClaimed(claims) ? name : []));

export const prepareAudits = (form: Form): Promise<unknown> =>
  queryOnce(form.client(), 'create table audits (id text)');

/** Describes each claim that `status` has made both before and after a test that disproved it. */
export async function findFalseClaims(form: Form): Promise<readonly string[]> {
  const falseClaims: string[] = [];
  for (const [name, { isClaimed, test }] of Object.entries(AUDITS)) {
    if (!isClaimed(await form.claims())) continue;
    await test(form).catch(async ({ message }: Error) => {
      if (isClaimed(await form.claims())) falseClaims.push(`status says ${name}, but: ${message}`);
    });
  }
  return falseClaims;
}

async function requireRow(client: pg.Client, id: string, place: string): Promise<void> {
  if ((await queryOnce(client, `select id from audits where id = '${id}'`)) !== id)
    throw new Error(`${place} lacks an acknowledged row`);
}

async function logInAndWrite(form: Form): Promise<void> {
  const id = randomUUID();
  await queryOnce(form.client(), `insert into audits values ('${id}')`);
  await requireRow(new pg.Client((await form.servers())[0]), id, 'the primary');
}

/** Suspends every WAL receiver, and demands that a commit waits. No test can cut the power, so it asks about disks. */
async function commitWithoutReplicas(form: Form): Promise<void> {
  const servers = await form.servers();
  // A replica that does not answer acknowledges nothing either.
  const askAll = (sql: string) =>
    Promise.all(servers.map(each => queryOnce(new pg.Client(each), sql).catch(() => null)));
  const receivers = (await askAll('select pid from pg_stat_wal_receiver')).filter(Boolean).map(Number);
  await withClient(form.client(), async writer => {
    await writer.query('begin');
    const [{ xmin }] = (await writer.query("insert into audits values ('held') returning xmin")).rows;
    await withClient(new pg.Client(servers[0]), async primary => {
      signalAll(receivers, 'SIGSTOP');
      let [hasEnded, polls] = [false, 0];
      const commit = writer.query('commit').finally(() => (hasEnded = true));
      const waits = async (): Promise<boolean> => {
        if (hasEnded) throw new Error('a commit did not wait for any replica');
        const sql = "select from pg_stat_activity where wait_event = 'SyncRep' and backend_xid = $1";
        polls += (await primary.query(sql, [xmin])).rows.length;
        return polls >= WAITING_POLLS;
      };
      await Promise.all([commit, until('the commit waits', waits).finally(() => signalAll(receivers, 'SIGCONT'))]);
    });
  });
  for (const name of ['fsync', 'full_page_writes'])
    if ((await askAll(`show ${name}`)).includes('off')) throw new Error(`a server runs with ${name} = off`);
}

/** Restores the archive into a new cluster as soon as `status` says that it covers a new row. */
async function restoreArchive(form: Form): Promise<void> {
  const id = randomUUID();
  await queryOnce(new pg.Client((await form.servers())[0]), `insert into audits values ('${id}')`);
  const writtenAtMs = Date.now();
  const archive = await until('the archive covers the row', async () => {
    const claims = await form.claims();
    if (!isRestorable(claims)) throw new Error('the archive has failed');
    return (claims.archive?.newestAtMs ?? 0) > writtenAtMs && claims.archive;
  });
  const copy = await TestCluster.prepare();
  try {
    expectSuccess(await copy.up('--from', archive.to, '--replicas', '0', '--provider', 'embedded'));
    await requireRow(copy.client(), id, 'the restored cluster');
  } finally {
    await copy.destroy();
  }
}
