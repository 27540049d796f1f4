// Gives each test a fresh cluster by copying the files of one that was prepared once.

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { createSandbox, type Sandbox, sql, type TestMember } from './postgres-fixture.ts';
import { type RunningCluster, startReplica, startTestCluster } from './proxy-fixture.ts';

/**
 * A cluster that is prepared once and then shut down. Tests that kill their primary each start a copy of it, which is
 * much faster than creating a new cluster.
 */
export class ClusterTemplate {
  readonly #sandbox: Sandbox;
  readonly #members: readonly TestMember[];

  private constructor(sandbox: Sandbox, members: readonly TestMember[]) {
    this.#sandbox = sandbox;
    this.#members = members;
  }

  static async create(
    replicaCount: number,
    prepare: (primary: TestMember) => Promise<unknown>,
  ): Promise<ClusterTemplate> {
    const { sandbox, primary, replicas } = await startTestCluster(replicaCount);
    await prepare(primary);
    // Each copy begins with an empty WAL segment, so that no test depends on how much WAL the preparation has written.
    await sql(primary, 'SELECT pg_switch_wal()');
    // Stop the primary first: a clean shutdown sends its last WAL record to the replicas.
    for (const { server } of [primary, ...replicas]) await server.stop(20_000);
    return new ClusterTemplate(sandbox, [primary, ...replicas]);
  }

  /** Copies the servers and starts the copies on new ports. */
  async startCopy(): Promise<RunningCluster> {
    const sandbox = await createSandbox('embedded');
    const copy = async (original: TestMember): Promise<TestMember> => {
      const member = await sandbox.member(original.id);
      // `cp -a` keeps owners and modes, and avoids copying the bytes on file systems that support it.
      await promisify(execFile)('cp', ['-a', original.spec.paths.memberDirectory, member.spec.paths.memberDirectory]);
      return member;
    };
    const [primary, ...replicas] = (await Promise.all(this.#members.map(copy))) as [TestMember, ...TestMember[]];
    await primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await primary.server.waitUntilReady(20_000);
    await Promise.all(replicas.map(replica => startReplica(primary, replica, 1)));
    return { sandbox, primary, replicas };
  }

  close(): Promise<void> {
    return this.#sandbox.close();
  }
}
