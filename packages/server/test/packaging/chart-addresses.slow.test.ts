import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { condaBin, install } from '../../../../test/apps/software.ts';
import { has } from '../../../../test/support/requirements.ts';

const CHART = join(import.meta.dirname, '../../../../packaging/helm/understudy');

function render(key: string, value: string): { status: number | null; stderr: string } {
  const args = ['template', 'db', CHART, '--set-literal', `${key}=${value}`];
  return spawnSync(join(condaBin('helm'), 'helm'), args, { encoding: 'utf8', env: {} });
}

describe.runIf(has('micromamba'))('the chart', () => {
  beforeAll(() => install({ conda: 'helm' }), 300_000);

  test.each([
    ['settings.backups.to', 'none'],
    ['settings.backups.to', '/backups'],
    ['settings.backups.to', 's3://b/secrets?endpoint=http://minio:9000&key-file=/secret/key'],
    ['restore.from', 'postgresql://me@old/db'],
  ])('accepts %s: %s', (key, value) => {
    expect(render(key, value).status).toBe(0);
  });

  test.each([
    ['settings.backups.to', 'gs://hunter2/db', 'must be s3://'],
    ['settings.backups.to', 's3://b?endpoint=https://me:hunter2@minio', 'must not contain credentials'],
    ['settings.backups.to', 's3://b?secretKey=hunter2', 'must not contain credentials'],
    ['restore.from', 's3://me:hunter2@b/db', 'must not contain credentials'],
  ])('refuses %s: %s', (key, value, advice) => {
    const { stderr } = render(key, value);
    expect(stderr).toContain(`${key} ${advice}`);
    expect(stderr).not.toContain('hunter2');
  });
});
