// Gives each test a fresh cluster by copying the files of one that was prepared once.

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { type Bench, type Member, openBench } from './postgres-fixture.ts';
import { openCluster, type OpenCluster, startReplica } from './proxy-fixture.ts';

/** A cluster that is prepared once and then shut down. Tests that kill their primary each start a copy of it, which is much faster than creating a new cluster. */
export class StoppedCluster {
  readonly #bench: Bench;
  readonly #members: readonly Member[];

  private constructor(bench: Bench, members: readonly Member[]) {
    this.#bench = bench;
    this.#members = members;
  }

  static async make(replicaCount: number, prepare: (primary: Member) => Promise<unknown>): Promise<StoppedCluster> {
    const { bench, primary, replicas } = await openCluster(replicaCount);
    await prepare(primary);
    // Stop the primary first: a clean shutdown sends its last WAL record to the replicas.
    for (const { server } of [primary, ...replicas]) await server.stop(20_000);
    return new StoppedCluster(bench, [primary, ...replicas]);
  }

  /** Copies the servers and starts the copies on new ports. */
  async open(): Promise<OpenCluster> {
    const bench = await openBench('embedded');
    const copy = async (of: Member): Promise<Member> => {
      const member = await bench.member(of.id);
      // `cp -a` keeps owners and modes, and avoids copying the bytes on file systems that support it.
      await promisify(execFile)('cp', ['-a', of.spec.paths.memberDirectory, member.spec.paths.memberDirectory]);
      return member;
    };
    const [primary, ...replicas] = (await Promise.all(this.#members.map(copy))) as [Member, ...Member[]];
    await primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await primary.server.waitUntilReady(20_000);
    await Promise.all(replicas.map(replica => startReplica(primary, replica, 1)));
    return { bench, primary, replicas };
  }

  close(): Promise<void> {
    return this.#bench.close();
  }
}
