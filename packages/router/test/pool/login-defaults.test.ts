import { expect, it } from 'vitest';
import { diffLoginDefaults, findUnrestorableDefault } from '../../src/pool/login-defaults.ts';

it('restores the defaults of the first login where role or database settings have changed them', () => {
  const first = {
    timezone: ['UTC', false],
    search_path: ['app', true],
    work_mem: ['4MB', false],
    lock_timeout: ['0', false],
    gone_with_an_upgrade: ['x', true],
    unset: [null, false],
  } as const;
  const now = {
    timezone: ['UTC', false],
    search_path: ['public', false],
    work_mem: ['8MB', true],
    // Changed in the configuration, which applies to every session.
    lock_timeout: ['5s', false],
    unset: ['y', true],
    new_with_an_upgrade: ['z', true],
  } as const;
  expect([...diffLoginDefaults(first, now)]).toEqual([
    ['search_path', 'app'],
    ['work_mem', '4MB'],
  ]);
});

it.each([
  ['session_replication_role', true],
  ['local_preload_libraries', true],
  ['pg_trgm.similarity_threshold', true],
  ['work_mem', false],
  ['app.tenant', false],
  ['log_statement', false],
  ['understudy.route', false],
])('a new default of %s keeps earlier clients from new connections: %s', (name, isRefused) => {
  const values = { work_mem: ['1', false], local_preload_libraries: ['', false] } as const;
  const current = { values: { ...values, 'app.tenant': ['1', true, true] } as const, given: { [name]: '1' } };
  expect(findUnrestorableDefault({ values, given: {} }, current)).toBe(isRefused ? name : undefined);
  expect(findUnrestorableDefault(current, current)).toBeUndefined();
});
