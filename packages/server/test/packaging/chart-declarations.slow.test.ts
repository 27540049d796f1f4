import { spawnSync } from 'node:child_process';
import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describeDeclarationKeys, parseDeclarations } from '@understudy/core/declarations';
import { beforeAll, describe, expect, test } from 'vitest';
import { parse, parseAllDocuments } from 'yaml';
import { condaBin, install } from '../../../../test/apps/software.ts';
import { has } from '../../../../test/support/requirements.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { parseConfigText } from '../../src/settings/file.ts';

const CHART = join(import.meta.dirname, '../../../../packaging/helm/understudy');

function runHelm(values: string, chart = CHART): { stdout: string; stderr: string } {
  const options = { input: values, encoding: 'utf8', env: {}, maxBuffer: 2 ** 26 } as const;
  return spawnSync(join(condaBin('helm'), 'helm'), ['template', 'db', chart, '--values', '-'], options);
}

function render(values: string, chart?: string) {
  const { stdout, stderr } = runHelm(values, chart);
  expect(stderr).toBe('');
  const objects = parseAllDocuments(stdout).map(document => document.toJS());
  const find = (kind: string, prefix: string) =>
    objects.find(each => each?.kind === kind && each.metadata.name.startsWith(prefix));
  const { declarations, problems } = parseDeclarations(
    parseConfigText('member.yaml', find('ConfigMap', 'db-member').data['member.yaml']).declared,
  );
  expect(problems).toEqual([]);
  const listSecretRules = (role: string): { verbs: string[]; resourceNames?: string[] }[] =>
    find('Role', role).rules.filter(({ resources }: { resources: string[] }) => resources.includes('secrets'));
  return {
    ...declarations,
    workloads: objects.filter(each => ['StatefulSet', 'Deployment'].includes(each?.kind)),
    job: find('Job', 'db-secrets'),
    task: JSON.parse(find('ConfigMap', 'db-roles')?.data['roles.json'] ?? 'null'),
    memberRules: listSecretRules('db-member'),
    listJobSecrets: (verb: string) =>
      listSecretRules('db-secrets').flatMap(rule => (rule.verbs.includes(verb) ? rule.resourceNames! : [])),
  };
}

describe.runIf(has('micromamba'))("the chart's roles and databases", () => {
  beforeAll(() => install({ conda: 'helm' }), 300_000);

  const VALUES = `
roles:
  orders_app: { memberOf: [staff], connectionLimit: 1000000, settings: { my.a: "1.10", my.b: "0600", my.c: null } }
  staff: { login: false }
  own: { passwordSecret: mine }
  mounted: { passwordFile: /secret }
  gone: { absent: true }
  gone_own: { absent: true, passwordSecret: db-role-gone-own }
  app: { connectionLimit: 5 }
  removed: null
databases:
  "007": { owner: own, readers: [staff], extensions: [vector] }`;

  test('reach the members as typed, and replace no pod', () => {
    const { roles, databases, workloads } = render(VALUES);
    expect(Object.fromEntries(roles)).toEqual({
      orders_app: {
        memberOf: ['staff'],
        connectionLimit: 1_000_000,
        settings: { 'my.a': '1.10', 'my.b': '0600' },
        passwordSecret: 'db-role-orders-app',
      },
      staff: { login: false },
      own: { passwordSecret: 'mine' },
      mounted: { passwordFile: '/secret' },
      gone: { absent: true },
      gone_own: { absent: true, passwordSecret: 'db-role-gone-own' },
      app: { connectionLimit: 5 },
    });
    expect([...databases]).toEqual([['007', { owner: 'own', readers: ['staff'], extensions: ['vector'] }]]);
    expect(workloads).toEqual(render('{}').workloads);
  });

  test('give the Job and the members only the Secrets that they need', () => {
    const { task, memberRules, listJobSecrets } = render(VALUES);
    expect(task).toEqual({
      logins: { orders_app: 'db-role-orders-app' },
      absent: { gone: 'db-role-gone' },
      memberOf: { orders_app: ['staff'] },
      databases: { '007': { owner: 'own', readers: ['staff'] } },
    });
    expect(memberRules).toMatchObject([{ verbs: ['get'], resourceNames: ['db-role-orders-app', 'mine'] }]);
    expect(listJobSecrets('patch')).toEqual([...render('{}').listJobSecrets('patch'), 'db-role-orders-app']);
    expect(listJobSecrets('delete')).toEqual(['db-role-gone']);
  });

  test('may be missing, and then allow no further access to Secrets', () => {
    const chart = join(testDirectory(), 'chart');
    cpSync(CHART, chart, { recursive: true });
    const { roles: _roles, databases: _databases, ...older } = parse(readFileSync(join(CHART, 'values.yaml'), 'utf8'));
    writeFileSync(join(chart, 'values.yaml'), JSON.stringify(older));
    const { memberRules, listJobSecrets, task } = render('{}', chart);
    expect([memberRules, listJobSecrets('delete'), task]).toEqual([[], [], null]);
  });

  test('may have any name', () => {
    const names = ['ana', 'Ana', 'ana_', 'a\'n"a\\ $(X) {{ x }}', '名前', '<<', 'a.b', 'x'.repeat(63), '1.10', 'no'];
    const { roles, task } = render(JSON.stringify({ roles: Object.fromEntries(names.map(name => [name, {}])) }));
    const secrets = names.map(name => roles.get(name)?.passwordSecret);
    for (const secret of secrets) expect(secret).toMatch(/^db-role-[a-z0-9]([a-z0-9-]*[a-z0-9])?$/);
    expect(new Set(secrets).size).toBe(names.length);
    expect(names.map(name => task.logins[name])).toEqual(secrets);
  });

  test('start a new Job when a URL changes, whose arguments do not grow', () => {
    const roles = Object.fromEntries(Array.from({ length: 1000 }, (_, index) => [`role_${index}`, {}]));
    const { job } = render(JSON.stringify({ roles }));
    expect(JSON.stringify(job).length).toBeLessThan(4000);
    const changed = render(JSON.stringify({ roles, databases: { a: { owner: 'role_1' } } })).job;
    expect(changed.metadata.name).not.toBe(job.metadata.name);
  });

  test('have the keys of a file', () => {
    type Group = { additionalProperties: { properties?: object; anyOf?: { properties: object }[] } };
    const listKeys = ({ additionalProperties: entry }: Group): string[] =>
      Object.keys(entry.properties ?? entry.anyOf![0]!.properties).sort();
    const { properties } = JSON.parse(readFileSync(join(CHART, 'values.schema.json'), 'utf8'));
    for (const [key, group] of Object.entries(describeDeclarationKeys()))
      expect(listKeys(properties[key])).toEqual(listKeys(group as Group));
  });

  test.each([
    ['roles: { a: { settings: { my.v: 1.10 } } }', 'roles.a.settings.my.v must be text: quote it'],
    ['databases: { a: { settings: { jit: off } } }', 'databases.a.settings.jit must be text: quote it'],
    ['databases: { a: { owner: 007 } }', 'databases.a.owner must be text: quote it'],
    ['databases: { a: { readers: [b, no] } }', 'databases.a.readers[1] must be text: quote it'],
    ['databases: { a: { readers: [null] } }', 'databases.a.readers[0] must be text: quote it'],
    ['roles: { 007: {} }', 'roles.7 may not be the name that was typed'],
    ['roles: { no: {} }', 'roles.false may not be the name that was typed'],
    ['databases: { 1.10: {} }', 'databases.1.1 may not be the name that was typed'],
    ['roles: { a_b: {}, a-b: {} }', 'the roles a-b and a_b would share the Secret db-role-a-b'],
    ['roles: { a: {}, b: { passwordSecret: db-role-a } }', 'would share the Secret db-role-a'],
    ['roles: { a: { passwordSecret: db-ca } }', 'cannot be db-ca'],
    ['roles: { app: { passwordSecret: mine } }', 'application.user has its password in the Secret db-app'],
    ['roles: { a: { password: hunter2 } }', "'password' not allowed"],
    ['settings: { roles: { a: {} } }', 'settings.roles cannot be set'],
    ['settings: { databases: { a: {} } }', 'settings.databases cannot be set'],
    ['{ proxyOnly: { secret: s }, roles: { a: {} } }', 'roles cannot be used with proxyOnly'],
    ['{ proxyOnly: { secret: s }, databases: { a: {} } }', 'databases cannot be used with proxyOnly'],
  ])('refuse %s', (values, message) => {
    const { stderr } = runHelm(values);
    expect(stderr).toContain(message);
    expect(stderr).not.toContain('hunter2');
  });
});
