import { describe, expect, it } from 'vitest';
import {
  type ConfigurationObject,
  chooseConfiguration,
  configurationObjectName,
  findExpiredConfigurations,
  parseConfigurationNames,
  planRestoredSettings,
  type RecoveryTarget,
} from '../../src/archive/index.ts';

// The cluster was restored in place from position 900 of timeline 1 to position 300, and went on with timeline 12.
const OBJECTS: readonly ConfigurationObject[] = [
  { sequence: 1, atMs: 1000, timeline: 1, lsn: 0n },
  { sequence: 2, atMs: 2000, timeline: 1, lsn: 200n },
  { sequence: 3, atMs: 3000, timeline: 1, lsn: 800n },
  { sequence: 4, atMs: 4000, timeline: 12, lsn: 500n },
];
const PLAN = { endAtMs: 3500, timeline: 12, histories: new Map([[12, [{ timeline: 1, endLsn: 300n }]]]) };
const at = (atMs: number): RecoveryTarget => ({ kind: 'time', atMs, microseconds: 0 });
const without = (sequence: number) => OBJECTS.filter(object => object.sequence !== sequence);

it('names sort by number, keep a large position, and are told from other objects', () => {
  const objects = [...OBJECTS, { sequence: 10, atMs: 1, timeline: 0xffff_ffff, lsn: 2n ** 63n + 5n }];
  const names = [...objects.map(configurationObjectName).reverse(), 'configuration/notes.json'];
  expect(parseConfigurationNames(names)).toEqual(objects);
});

describe('G12: the configuration of a moment', () => {
  it.each<[RecoveryTarget, number | undefined]>([
    [at(999), undefined],
    [at(1999), 1],
    [at(2000), 2],
    [{ kind: 'newest' }, 4],
    [{ kind: 'backup', id: 'b', atMs: 2500 }, 3],
    [{ kind: 'lsn', lsn: 200n }, 1],
    [{ kind: 'lsn', lsn: 201n }, 2],
    [{ kind: 'lsn', lsn: 400n }, 3],
    [{ kind: 'lsn', lsn: 600n }, 4],
  ])('at %o is record %s', (target, sequence) => {
    const chosen = chooseConfiguration(OBJECTS, 4, target, PLAN);
    expect([chosen?.object.sequence, chosen?.mayBeOutdated ?? false]).toEqual([sequence, false]);
  });

  it.each<[string, readonly ConfigurationObject[], number | undefined, RecoveryTarget, boolean]>([
    ['the next record is missing', without(3), 4, at(3500), true],
    ['an earlier record is missing', without(2), 4, at(3500), false],
    ['the newest record is missing', without(4), 4, { kind: 'newest' }, true],
    ['the position is not written yet', OBJECTS, 3, { kind: 'newest' }, false],
    ['an earlier version has continued the archive', OBJECTS, undefined, { kind: 'newest' }, true],
  ])('is in doubt or not if %s', (_name, objects, newest, target, mayBeOutdated) => {
    expect(chooseConfiguration(objects, newest, target, PLAN)?.mayBeOutdated).toBe(mayBeOutdated);
  });
});

it.each([
  [[], []],
  [[{ timeline: 1, startLsn: 100n, endedAtMs: 1500 }], []],
  [[{ timeline: 1, startLsn: 850n, endedAtMs: 3500 }], [1, 2]],
  // The change came while the backup ran, or the clock was wrong.
  [[{ timeline: 1, startLsn: 700n, endedAtMs: 3500 }], [1]],
  [[{ timeline: 1, startLsn: 850n, endedAtMs: 1500 }], []],
  [[{ timeline: 12, startLsn: 600n, endedAtMs: 9000 }], [1, 2, 3]],
])('a record expires only if no backup needs it: %o', (backups, expired) => {
  expect(findExpiredConfigurations(OBJECTS, backups).map(({ sequence }) => sequence)).toEqual(expired);
});

type Value = string | null | undefined;

it.each<[string, Value, Value, Value, Value, boolean]>([
  ['a shared value is kept', 'A', undefined, undefined, 'A', false],
  ['a reset is kept', null, undefined, undefined, null, false],
  ['the value of a lost file becomes shared', null, 'A', undefined, 'A', false],
  ['the shared value still overrides a lost file', 'A', 'B', undefined, 'A', false],
  ['the shared value still overrides the same file', 'A', 'B', 'B', 'A', false],
  ['the same file needs no shared value', undefined, 'B', 'B', undefined, false],
  ['a new value in the file overrides the shared one', 'A', 'B', 'C', null, true],
  ['a new value in the file overrides the old one', undefined, 'B', 'C', undefined, true],
])('%s', (_name, shared, machine, own, expected, isReplaced) => {
  const set = <T>(value: T | undefined) => (value === undefined ? {} : { work_mem: value });
  const original = { shared: set(shared), machine: set(machine ?? undefined) };
  expect(planRestoredSettings(original, set(own ?? undefined))).toEqual({
    values: set(expected),
    replacedNames: isReplaced ? ['work_mem'] : [],
    omittedNames: [],
  });
});

it('settings that a cluster cannot hold are left out, and named', () => {
  const original = { shared: { fsync: 'off' }, machine: { wal_receiver_timeout: '1s' } };
  expect(planRestoredSettings(original, {})).toMatchObject({
    values: {},
    omittedNames: ['fsync', 'wal_receiver_timeout'],
  });
});
