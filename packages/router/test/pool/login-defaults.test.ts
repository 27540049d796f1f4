import { expect, it } from 'vitest';
import { diffLoginDefaults } from '../../src/pool/login-defaults.ts';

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
