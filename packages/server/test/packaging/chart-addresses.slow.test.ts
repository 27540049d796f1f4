import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { parseAllDocuments } from 'yaml';
import { condaBin, install } from '../../../../test/apps/software.ts';
import { has } from '../../../../test/support/requirements.ts';
import { testDirectory } from '../../../store/test/fixture.ts';

const CHART = join(import.meta.dirname, '../../../../packaging/helm/understudy');

function render(key: string, value: string): { status: number | null; stdout: string; stderr: string } {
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

  const renderPodSpecs = () =>
    parseAllDocuments(render('image.tag', 'test').stdout).flatMap(
      document => document.toJS()?.spec?.template?.spec ?? [],
    );

  test('spreads pods only over the nodes that they tolerate', () => {
    const constraints = renderPodSpecs().flatMap(spec => spec.topologySpreadConstraints ?? []);
    expect(new Set(constraints.map(({ nodeTaintsPolicy }) => nodeTaintsPolicy))).toEqual(new Set(['Honor']));
  });

  test.each([
    ['3.4', '--experimental-peer-skip-client-san-verification', '--peer-skip-*'],
    ['3.7', '--peer-skip-client-san-verification', '--experimental-*'],
  ])('starts etcd %s with %s', (_, flag, unknownFlags) => {
    const [script] = renderPodSpecs().find(spec => spec.containers[0].name === 'etcd').containers[0].args;
    const bin = testDirectory();
    const programs = {
      understudy: 'echo new',
      etcd: `for a; do case $a in ${unknownFlags}) exit 2; esac; echo $a; done`,
    };
    for (const [name, body] of Object.entries(programs))
      writeFileSync(join(bin, name), `#!/bin/sh\n${body}\n`, { mode: 0o755 });
    const { status, stdout } = spawnSync('/bin/sh', ['-ec', script], { encoding: 'utf8', env: { PATH: bin } });
    expect([status, stdout.split('\n')]).toEqual([0, expect.arrayContaining([flag])]);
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
