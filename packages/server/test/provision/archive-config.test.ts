import { DEFAULT_SETTINGS, withSettings } from '@understudy/core/cluster';
import { describe, expect, it, test } from 'vitest';
import { buildState, healthyReports, report } from '../../../core/test/failover/view-builder.ts';
import {
  findClusterKeyFile,
  resolveArchiveSpec,
  selectServersToArchiveFrom,
} from '../../src/provision/archive-config.ts';

test.each([
  ['has not reported yet', [], true],
  ['has no data yet', [report('n1', { kind: 'absent' })], true],
  ['is starting', [report('n1', { kind: 'starting' })], true],
  ['hangs', [report('n1', { kind: 'unresponsive', was: 'primary', forMs: 1 })], false],
  ['runs', healthyReports(), false],
])('the archiver learns whether a primary that %s is starting', (_name, reports, isPrimaryStarting) => {
  const byId = new Map(reports.map(each => [each.id, each]));
  expect(selectServersToArchiveFrom(buildState(), byId, null)).toMatchObject({ isPrimaryStarting });
});

describe('the key file', () => {
  const plain = { id: 'a', to: '/old', begun: true } as const;
  const encrypted = { ...plain, keyFile: '/key' };
  const settingsOf = (to: string | null, keyFile: string | null) =>
    withSettings(DEFAULT_SETTINGS, Object.entries({ 'backups.to': to, 'backups.keyFile': keyFile }));

  it.each([
    ['is absent without the setting', undefined, null, null, undefined],
    [
      'is remembered without an archive',
      undefined,
      null,
      '/key',
      { id: expect.any(String), to: null, keyFile: '/key' },
    ],
    ['stays if a start does not name it', encrypted, null, null, encrypted],
    ['stays for a new archive', encrypted, '/new', null, { id: 'a', to: '/new', keyFile: '/key' }],
    ['stays while there is no archive', encrypted, 'none', null, { id: 'a', to: null, keyFile: '/key' }],
    ['can get another path', encrypted, null, '/other', { ...encrypted, keyFile: '/other' }],
    ['is dropped only by name', encrypted, '/new', 'none', { id: 'a', to: '/new' }],
  ])('%s', (_, stored, to, keyFile, expected) => {
    expect(resolveArchiveSpec(stored, settingsOf(to, keyFile))).toEqual(expected);
  });

  it.each([
    ["is the machine's own", encrypted, '/old', '/own', '/own'],
    ["is the cluster's on a machine that names none", encrypted, '/old', null, '/key'],
    ['is used although the cluster has none, so that nothing plain is written', plain, '/old', '/own', '/own'],
    ['is not used before the move to an encrypted archive', plain, '/new', '/own', null],
    ['is still used before the move to a plain archive', encrypted, '/new', 'none', '/key'],
  ])('of an archiver %s', (_, stored, to, keyFile, expected) => {
    expect(findClusterKeyFile(stored, settingsOf(to, keyFile))).toBe(expected);
  });
});
