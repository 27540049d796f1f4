import { readFileSync } from 'node:fs';
import { expect, it } from 'vitest';
import type { ResourceUsageResponse, StatusDocument } from '../../../src/api/types.ts';
import { checkProductionReadiness, type ProductionFacts } from '../../../src/cli/doctor/production.ts';

const hosts = (...names: string[]) => ({ members: names.map(host => ({ host })) });
const STATUS = {
  verdict: 'healthy',
  paused: false,
  ...hosts('10.0.0.1', '10.0.0.2', '10.0.0.3'),
  durability: { mode: 'quorum', acks: 1, protected: true },
  archive: { lastBackupAtMs: 1, provenAtMs: 2 },
  endpoints: { router: 'postgres://postgres@10.0.0.1:5432/postgres', http: 'https://10.0.0.1:8008' },
};
const setting = { source: '', isPendingRestart: false, affectsResults: false, isReadOnly: false };
const member = (libraries: string, isPendingRestart = false) => ({
  id: 'n1',
  settings: [{ ...setting, name: 'shared_preload_libraries', value: libraries, isPendingRestart }],
});
const READY: ProductionFacts = {
  status: STATUS as unknown as StatusDocument,
  usage: {
    warnings: [],
    etcd: [{ role: 'leader' }, { role: 'follower' }, { role: 'follower' }],
  } as unknown as ResourceUsageResponse,
  settings: { cluster: {}, processes: {}, members: [member('pg_stat_statements')] },
  hasAccessRules: true,
  routerOffersTls: true,
  isReadableWithoutToken: false,
  provider: 'system',
};
const status = (change: object): Partial<ProductionFacts> => ({
  status: { ...STATUS, ...change } as unknown as StatusDocument,
});

it.each<[Partial<ProductionFacts>, readonly string[]]>([
  [{}, []],
  [status({ paused: true }), ['fail health']],
  [status(hosts('127.0.0.1', '127.0.0.2', '127.0.0.3')), ['fail machines']],
  [status(hosts('10.0.0.1', '10.0.0.2')), ['warn machines']],
  [status({ durability: { mode: 'async' } }), ['fail durability']],
  [status({ archive: undefined }), ['fail backups']],
  [status({ archive: { lastBackupAtMs: 1, provenAtMs: null } }), ['warn backups']],
  [
    status({ members: STATUS.members.map(each => ({ ...each, pendingRestart: ['max_connections'] })) }),
    ['warn settings'],
  ],
  [{ provider: 'embedded' }, ['fail provider']],
  [{ routerOffersTls: false }, ['fail tls']],
  [{ hasAccessRules: false, isReadableWithoutToken: true }, ['warn access', 'warn dashboard']],
  [{ settings: { cluster: {}, processes: {}, members: [member('', true)] } }, ['warn settings', 'warn statistics']],
])('%j', (change, expected) => {
  const problems = checkProductionReadiness({ ...READY, ...change }).filter(({ result }) => result !== 'ok');
  expect(problems.map(({ result, name }) => `${result} ${name}`)).toEqual(expected);
});

it('a request that has timed out is not reported as an outage of etcd', () => {
  const machines = checkProductionReadiness({ ...READY, usage: null }).find(({ name }) => name === 'machines');
  expect(machines?.message).toBe('3 members on 3 machines, but the state of etcd is unknown');
});

it('an outage of one machine is not blamed on the setup', () => {
  const etcd = [{ role: 'leader' }, { role: 'follower' }, { role: 'none' }];
  const results = checkProductionReadiness({
    ...READY,
    usage: { warnings: [], etcd } as unknown as ResourceUsageResponse,
    settings: { cluster: {}, processes: {}, members: [member('pg_stat_statements'), { id: 'n2', settings: null }] },
  });
  expect(results.filter(({ result }) => result !== 'ok')).toMatchObject([
    { name: 'machines', action: 'Bring back the etcd nodes that do not answer.' },
    { name: 'settings', message: 'not checked on n2, which did not answer' },
    { name: 'statistics', message: 'not checked on n2, which did not answer' },
  ]);
});

it('the checklist has a row for each check', () => {
  const page = readFileSync(new URL('../../../../../docs/operating/production.md', import.meta.url), 'utf8');
  expect(page.match(/(?<=^\| `)\w+/gm)).toEqual(checkProductionReadiness(READY).map(({ name }) => name));
});

it.each([
  ['auto', 'ok'],
  ['continue', 'warn'],
])('whenAlone: %s is %s', (value, expected) => {
  const n1 = {
    role: 'members',
    version: 0,
    named: {},
    problem: null,
    values: { whenAlone: { value, source: 'cluster' } },
  } as const;
  const results = checkProductionReadiness({ ...READY, settings: { ...READY.settings, processes: { n1 } } });
  const { result, message } = results.find(({ name }) => name === 'durability')!;
  expect([result, message.includes('whenAlone')]).toEqual([expected, expected === 'warn']);
});
