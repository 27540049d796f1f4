// What a start does with one membership, for each history. test/e2e/declarations has the plans on real servers.

import { expect, test } from 'vitest';
import { type CatalogRole, parseDeclarations, planDeclarations } from '../../src/declarations/index.ts';

const MEMBERSHIP = JSON.stringify(['role', 'ana', 'memberOf', 'analysts']);
const ROLE: CatalogRole = {
  login: true,
  inherit: true,
  superuser: false,
  createDatabase: false,
  createRole: false,
  replication: false,
  bypassRls: false,
  isExpired: false,
  connectionLimit: -1,
  verifier: null,
  settings: {},
  memberOf: [],
  dependencies: [],
};

/** `file` has the membership, `catalog` too, it is recorded as `applied`, and the last start's file had it. */
type Fact = 'file' | 'catalog' | 'applied' | 'pending' | 'started' | 'superseded' | 'first start' | 'fork' | 'explicit';

test.each<[string, Fact[], 'add' | 'remove' | 'nothing']>([
  ['it is new', ['file'], 'add'],
  ['an interrupted run had begun it', ['file', 'pending'], 'add'],
  ['an operator has revoked it', ['file', 'applied', 'started'], 'nothing'],
  ['an operator has revoked it after `apply` or another member', ['file', 'applied'], 'nothing'],
  ['a newer file has removed it', ['file', 'started'], 'nothing'],
  ['`apply` has added it, and a newer file has removed it', ['file', 'superseded'], 'nothing'],
  ['the cluster is a fork', ['file', 'fork'], 'nothing'],
  ['`apply` follows an operator', ['file', 'applied', 'started', 'explicit'], 'add'],
  ['its own file has lost it', ['catalog', 'applied', 'started'], 'remove'],
  ['a newer file has added it', ['catalog', 'applied'], 'nothing'],
  ["only another member's file has it", ['catalog', 'applied', 'started', 'first start'], 'nothing'],
  ['an interrupted run had granted it', ['catalog', 'pending', 'explicit'], 'remove'],
  ['it was granted by hand', ['catalog', 'explicit'], 'nothing'],
])('G16: if %s', (_, facts, expected) => {
  const has = (fact: Fact): boolean => facts.includes(fact);
  const toItems = (value: string | false) => new Map(value ? [[MEMBERSHIP, value]] : []);
  const { steps, notes } = planDeclarations({
    ...parseDeclarations({ roles: { analysts: null, ana: { memberOf: has('file') ? ['analysts'] : [] } } }),
    catalog: {
      major: 18,
      roles: new Map([
        ['analysts', ROLE],
        ['ana', { ...ROLE, memberOf: has('catalog') ? [{ role: 'analysts', inherits: true, isRevocable: true }] : [] }],
      ]),
      databases: new Map(),
      applied: toItems(has('pending') ? 'pending' : has('applied') && 'held'),
    },
    start: has('explicit')
      ? null
      : {
          items: toItems(has('started') && 'held'),
          isFirst: has('first start'),
          superseded: new Map(has('superseded') ? [[MEMBERSHIP, ['held']]] : []),
          onlyRecords: has('fork'),
        },
    passwords: new Map(),
    rolesWithSessions: new Set(),
    superuserRole: 'postgres',
  });
  expect(steps.map(({ text }) => text.split(' ')[0])).toEqual(expected === 'nothing' ? [] : [expected]);
  expect(notes).toHaveLength(expected === 'nothing' ? 1 : 0);
});
