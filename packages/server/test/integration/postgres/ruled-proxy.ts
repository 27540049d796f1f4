// A proxy and one member, whose access rules a test can replace.

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { AccessRule } from '@understudy/core/cluster';
import { installTlsFiles } from '@understudy/postgres/client';
import {
  PRIVILEGED_ROLES_SQL,
  type PrivilegedRoles,
  parseAccessRules,
  withAccessBlock,
  withManagedHbaRules,
} from '@understudy/postgres/config';
import { PostgresServer } from '@understudy/postgres/instance';
import { ProxyServer } from '@understudy/proxy';
import type { ProxyOptions } from '@understudy/proxy/options';
import { expect } from 'vitest';
import { type Login, tryQuery } from '../../../../../test/support/logins.ts';
import { createSandbox, sql, startPrimary, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { ManualTopology, testProxyOptions, topologyWithPrimary } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { createCertificateAuthority, issueMachineCertificate } from '../../../src/certificates/authority.ts';

export async function loadHba(member: TestMember, hba: string): Promise<void> {
  const loadedAt = async () => (await sql(member, 'SELECT pg_conf_load_time()::text AS at'))[0]?.['at'];
  const before = await loadedAt();
  writeFileSync(member.spec.paths.hbaFile, hba);
  member.server.reload();
  await until('the reload', async () => (await loadedAt()) !== before);
  expect(await sql(member, "SELECT error FROM pg_hba_file_rules WHERE error !~ 'SSL is disabled'")).toEqual([]);
}

/** The superuser can always log in. The member knows the proxy by its certificate. */
export async function startRuledProxy(rolesSql: string) {
  const sandbox = await createSandbox('embedded');
  const authority = await createCertificateAuthority('main', Date.now());
  const clients = await createCertificateAuthority('clients', Date.now());
  const { cert, key } = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
  const machine = { ca: authority.cert, cert, key };
  const base = await sandbox.member('n1', 100);
  const at = (part: string): string => join(sandbox.directory, part);
  const tlsDirectory = join(base.spec.paths.memberDirectory, 'tls');
  mkdirSync(base.spec.paths.memberDirectory, { recursive: true });
  for (const [part, text] of Object.entries(machine)) writeFileSync(at(part), text, { mode: 0o600 });
  await installTlsFiles(sandbox.account, { ca: at('ca'), cert: at('cert'), key: at('key') }, tlsDirectory);
  const spec = { ...base.spec, settings: { ...base.spec.settings, tlsDirectory } };
  const member = { ...base, spec, server: new PostgresServer(spec, () => undefined) };
  await startPrimary(member);
  await sql(member, rolesSql);

  let rules: readonly AccessRule[] | null = null;
  const topology = Object.assign(new ManualTopology(topologyWithPrimary(1, member, [])), { accessRules: () => rules });
  const options = testProxyOptions({
    tls: { ...machine, clientCa: clients.cert, isClientCertOptional: true, required: false },
    serverTls: machine,
    socketDirectory: sandbox.directory,
    trustedProxies: ['127.0.0.9'],
    providerTimeoutMs: 30_000,
  });
  const log: string[] = [];
  const proxy = new ProxyServer(options, topology, undefined, undefined, line => log.push(line));
  const { port } = await proxy.start();
  return {
    sandbox,
    member,
    machine,
    clients,
    port,
    log,
    configure: (change: Partial<ProxyOptions>) => proxy.reload(Object.assign(options, change)),
    login: (login: Omit<Login, 'port'>, query?: string) => tryQuery({ port, ...login }, query),
    async setRules(...lines: string[]): Promise<void> {
      const text = ['host all postgres all scram-sha-256', ...lines].join('\n');
      const privileged = (await sql(member, PRIVILEGED_ROLES_SQL))[0]!['roles'] as PrivilegedRoles;
      await loadHba(member, withManagedHbaRules(withAccessBlock('', { version: 1, text }, true, privileged), spec));
      rules = parseAccessRules(text);
    },
    async close(): Promise<void> {
      await proxy.stop();
      await member.server.fence();
      await sandbox.close();
    },
  };
}

export type RuledProxy = Awaited<ReturnType<typeof startRuledProxy>>;
