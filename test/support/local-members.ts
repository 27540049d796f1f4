// A cluster of `understudy member` services with one etcd node, for the duration of a test.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { onTestFinished } from 'vitest';
import { EtcdCluster } from './etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from './member-services.ts';

/** Starts a member for each name, with the settings that `configure` returns, and waits until all are healthy. */
export async function startLocalMembers(
  names: readonly string[],
  configure: (name: string, etcd: readonly string[]) => object = () => ({}),
): Promise<readonly MemberService[]> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-members-'));
  chmodSync(directory, 0o755);
  const etcd = await EtcdCluster.start(1);
  const members: MemberService[] = [];
  onTestFinished(async () => {
    await Promise.all(members.map(member => member.stop()));
    await Promise.all(members.map(member => fenceServer(member.data, 60_000)));
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  const factory = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  for (const name of names)
    members.push(await factory.write(name, null, { initialMembers: names.length, ...configure(name, etcd.endpoints) }));
  for (const member of members) member.start();
  for (const member of members)
    await Promise.race([
      member.waitForStatus(
        'a healthy cluster',
        status => status.verdict === 'healthy' && status.members.length === names.length,
      ),
      member.ended!.then(({ stderr }) => Promise.reject(new Error(`${member.name} has exited: ${stderr}`))),
    ]);
  return members;
}
