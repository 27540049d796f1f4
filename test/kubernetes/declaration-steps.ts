// Steps that change a release's roles and databases.

import assert from 'node:assert/strict';
import pg from 'pg';
import { findCodeBlock } from '../machines/doc-commands.ts';
import {
  applicationLogin,
  get,
  query,
  readLogin,
  readSecret,
  sh,
  UPGRADE,
  understudy,
  untilPasses,
} from './kubectl.ts';
import { listPodIds, observe } from './observe.ts';

const followGuide = (words: string): Promise<string> => sh(findCodeBlock('roles-and-databases.md', words));
const loginOf = (role: string): Promise<pg.ClientConfig> => readLogin(`db-role-${role.replaceAll('_', '-')}`);
const queryAs = async (role: string, sql: string): Promise<pg.QueryResultRow[]> => query(await loginOf(role), sql);
const mayMember = async (request: string): Promise<boolean> =>
  (await sh(`kubectl auth can-i ${request} --as system:serviceaccount:default:db-member || true`)) === 'yes';

function inDatabase(login: pg.ClientConfig, database: string): pg.ClientConfig {
  return { ...login, connectionString: new URL(database, login.connectionString).href };
}

function awaitLogin(secret: () => Promise<pg.ClientConfig>, role: string, database: string): Promise<void> {
  return untilPasses(async () =>
    assert.deepEqual(await query(await secret(), 'select current_user role, current_database() database'), [
      { role, database },
    ]),
  );
}

/** Migrates as the service's owner, writes as its runtime, and reads as an analyst. */
async function useService(name: string): Promise<void> {
  for (const role of [`${name}_owner`, `${name}_app`]) await awaitLogin(() => loginOf(role), role, name);
  await queryAs(`${name}_owner`, 'create table item (id serial)');
  // The privileges follow the right to connect.
  await untilPasses(() => queryAs(`${name}_app`, 'insert into item default values'));
  const analyst = inDatabase(await loginOf('analyst_1'), name);
  await untilPasses(async () => assert.deepEqual(await query(analyst, 'select * from item'), [{ id: 1 }]));
  await assert.rejects(query(analyst, 'delete from item'), { code: '42501' });
}

async function requireNoFailure(): Promise<void> {
  assert.doesNotMatch(await understudy('events --json --limit 1000'), /not applied yet/);
}

async function followRolesGuide(): Promise<void> {
  const [podsBefore, application] = [await listPodIds(), await applicationLogin()];
  await observe('Two services are declared', 'planned', async () => {
    await followGuide('cat > db-values.yaml');
    for (const name of ['orders', 'billing']) await useService(name);
  });
  await awaitLogin(() => loginOf('analyst_1'), 'analyst_1', 'billing');
  await untilPasses(() => queryAs('orders_app', "select similarity('a', 'a')"));
  assert.deepEqual(await queryAs('orders_app', 'show statement_timeout'), [{ statement_timeout: '5s' }]);
  await assert.rejects(query(inDatabase(await loginOf('orders_app'), 'billing'), 'select'), { code: '42501' });
  assert(await mayMember('get secret/db-role-orders-app'));
  for (const request of ['list secrets', 'get secret/db-ca', 'patch secret/db-role-orders-app'])
    assert(!(await mayMember(request)), request);
  const [orders, billing, analyst] = await Promise.all(['orders_app', 'billing_app', 'analyst_1'].map(loginOf));

  await followGuide('>> db-values.yaml');
  await useService('search');
  await query(orders!, 'select');

  await followGuide('create job rotate');
  await awaitLogin(() => loginOf('orders_app'), 'orders_app', 'orders');
  await untilPasses(() => assert.rejects(query(orders!, 'select'), { code: '28P01' }));

  const session = new pg.Client(analyst).on('error', () => undefined);
  await session.connect();
  await followGuide("absent: true }/' db-values.yaml");
  await untilPasses(async () =>
    assert.deepEqual(await query(application, "select from pg_roles where rolname = 'analyst_1'"), []),
  );
  await assert.rejects(session.query('select'));
  await assert.rejects(query(analyst!, 'select'), { code: '28P01' });
  await assert.rejects(readSecret('db-role-analyst-1'), /NotFound/);

  await sh('helm rollback db --wait --wait-for-jobs');
  await awaitLogin(() => loginOf('analyst_1'), 'analyst_1', 'billing');
  await assert.rejects(query(analyst!, 'select'), { code: '28P01' });

  await query(billing!, 'select');
  const { password } = await readSecret('db-role-orders-app');
  const visible = await sh(`kubectl get configmaps,jobs,cronjobs -o yaml
    kubectl logs --tail -1 -l 'app.kubernetes.io/component in (secrets,member)'`);
  assert(!visible.includes(password!));
  await requireNoFailure();
  assert.equal(await listPodIds(), podsBefore);
}

/** Covers what the guide only mentions: a Secret of the user's, an unusual name, and the application's own role. */
async function declareOtherRoles(): Promise<void> {
  const [podsBefore, application] = [await listPodIds(), await applicationLogin()];
  const odd = "O'Neil $(HOME) @ü/:";
  const values = {
    roles: { [odd]: { settings: { 'my.version': '1.10' } }, mine: { passwordSecret: 'mine' }, idle: {}, app: {} },
    databases: { 'Odd ü': { owner: odd, readers: ['mine', 'app'] } },
  };
  await sh('kubectl create secret generic mine --from-literal password=first');
  const version = await get('secret/mine', '.metadata.resourceVersion');
  const notes = await sh(`${UPGRADE} --wait --wait-for-jobs --values - <<<"$VALUES"`, {
    VALUES: JSON.stringify(values),
  });
  const oddLogin = (): Promise<pg.ClientConfig> => readLogin(/db-role-o-neil\S+/.exec(notes)![0]);
  await awaitLogin(oddLogin, odd, 'Odd ü');
  assert.deepEqual(await query(await oddLogin(), "select current_setting('my.version') v"), [{ v: '1.10' }]);
  await awaitLogin(() => loginOf('idle'), 'idle', 'postgres');
  await awaitLogin(async () => inDatabase(application, 'Odd ü'), 'app', 'Odd ü');
  assert.deepEqual(await applicationLogin(), application);
  const mine = async (password: string): Promise<pg.ClientConfig> => ({
    ...application,
    connectionString: `postgresql://mine:${password}@db.default.svc/Odd%20%C3%BC`,
  });
  await awaitLogin(() => mine('first'), 'mine', 'Odd ü');
  assert.equal(await get('secret/mine', '.metadata.resourceVersion'), version);
  await sh(`kubectl patch secret mine --patch '{"stringData": {"password": "second"}}'`);
  await awaitLogin(() => mine('second'), 'mine', 'Odd ü');

  await sh('helm upgrade db packaging/helm/understudy --reset-then-reuse-values --values - <<<"$VALUES"', {
    VALUES: JSON.stringify({ roles: { [odd]: { settings: { 'my.version': null } } } }),
  });
  await untilPasses(async () =>
    assert.deepEqual(await query(await oddLogin(), "select nullif(current_setting('my.version', true), '') v"), [
      { v: null },
    ]),
  );
  await requireNoFailure();
  assert.equal(await listPodIds(), podsBefore);
}

export const DECLARATION_STEPS: Readonly<Record<string, () => Promise<void>>> = {
  roles: followRolesGuide,
  'other-roles': declareOtherRoles,
};
