// A temporary directory for a cluster, as the test process sees it. A guardian process owns the directory, and removes
// the cluster in it when the test process ends.

import { fork } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import type { GuardianReply, GuardianRequest } from './messages.ts';

/** This module is two levels below the package's root as a source file, compiled and bundled. */
const GUARDIAN = new URL('../../dist/bundle/testing-guardian.js', import.meta.url);

type Reply<Kind> = Extract<GuardianReply, { kind: Kind }>;

export interface TemporaryCluster {
  /** The temporary directory. It holds `directory` and understudy.yaml. */
  readonly parent: string;
  /** The value for `--data`. */
  readonly directory: string;
  /**
   * Starts the cluster, on free ports unless the settings name some, and resolves when it is healthy. After a failure
   * nothing is left. A cluster that the command line starts in `directory` is removed in the same way as this one.
   */
  start(request: GuardianRequest): Promise<Reply<'started'>>;
  /** Resolves when the processes and the directory are gone. */
  remove(): Promise<void>;
}

/** Creates the directory, and starts nothing in it. */
export async function createTemporaryCluster(): Promise<TemporaryCluster> {
  const guardian = fork(fileURLToPath(GUARDIAN), {
    // In a session of its own, the guardian survives a signal to the test's process group.
    detached: true,
    execArgv: [],
    stdio: ['ignore', 'ignore', 'ignore', 'ipc'],
  });
  const ended = new Promise<string | null>(resolve => {
    guardian.on('exit', (code, signal) => resolve(code === 0 ? null : `its guardian ended with ${signal ?? code}`));
    guardian.on('error', error => resolve(error.message));
  });
  const end = (): Promise<string | null> => {
    guardian.ref();
    if (guardian.connected) guardian.disconnect();
    return ended;
  };
  const receive = async <Kind>(): Promise<Reply<Kind>> => {
    guardian.ref();
    const reply = await Promise.race([
      new Promise<GuardianReply>(resolve => guardian.once('message', resolve)),
      ended.then(why => ({ kind: 'failed', code: 'supervisor-failed', message: why ?? 'it was stopped' }) as const),
    ]);
    if (reply.kind === 'failed') {
      await end();
      throw Object.assign(new Error(`The cluster did not start: ${reply.message}`), { code: reply.code });
    }
    // The test process must be able to exit even if the test does not stop the cluster.
    guardian.unref();
    guardian.channel?.unref();
    return reply as Reply<Kind>;
  };
  const { parent, directory } = await receive<'created'>();
  return {
    parent,
    directory,
    start(request) {
      const settings = { port: 0, httpPort: 0, memberPort: 0, ...request.settings };
      guardian.send({ ...request, settings } satisfies GuardianRequest);
      return receive<'started'>();
    },
    async remove() {
      const problem = await end();
      if (problem !== null) throw new Error(`The cluster in ${directory} was not removed: ${problem}.`);
    },
  };
}
