// A cluster on several machines says that it has no backups, until the operator has made a choice.

import { describe, expect, test } from 'vitest';
import { startLocalMembers } from '../../support/local-members.ts';
import { has } from '../../support/requirements.ts';

async function readStatus(settings: object): Promise<string> {
  const [member] = await startLocalMembers(['n1'], () => settings);
  const { code, stdout } = await member!.operate('status');
  expect(code).toBe(0);
  expect(stdout).toContain('HEALTHY');
  return stdout.replaceAll(/\s+/g, ' ');
}

describe.runIf(has('etcd'))('the status of a cluster on several machines', () => {
  test.each([
    ['no setting', {}],
    ['an archive_command that is off', { postgres: { archive_command: 'test -f %p' } }],
    ['an archive_command that keeps nothing', { postgres: { archive_mode: 'on', archive_command: '/bin/true' } }],
  ])('says how to add backups with %s', async (_, settings) => {
    expect(await readStatus(settings)).toMatch(/has no backups.*`backups\.to`/);
  });

  test.each([
    ['an explicit none', { backups: { to: 'none' } }],
    ['an archive_command', { postgres: { archive_mode: 'on', archive_command: 'test -f %p' } }],
  ])('does not ask for backups with %s', async (_, settings) => {
    expect(await readStatus(settings)).not.toContain('no backups');
  });
});
