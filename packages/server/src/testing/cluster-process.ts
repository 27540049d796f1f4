// Starts the guardian of a test's cluster, from the test process.

import { fork } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import type { GuardianReply, GuardianRequest } from './messages.ts';

/** This module is two levels below the package's root as a source file, compiled and bundled. */
const GUARDIAN = new URL('../../dist/bundle/testing-guardian.js', import.meta.url);
/** These describe the machine's PostgreSQL. Other variables are meant for the project's own cluster. */
const INHERITED_SETTINGS: Readonly<Record<string, string>> = {
  UNDERSTUDY_PROVIDER: 'provider',
  UNDERSTUDY_BIN_DIR: 'binDir',
  UNDERSTUDY_POSTGRES_MAJOR: 'postgresMajor',
};

export interface ClusterProcess extends Extract<GuardianReply, { kind: 'started' }> {
  /** Resolves when the processes and the directory are gone. */
  stop(): Promise<void>;
}

/** Resolves when the cluster is healthy. After a failure nothing is left. */
export async function startClusterProcess(settings: GuardianRequest['settings']): Promise<ClusterProcess> {
  const isInherited = (name: string): boolean =>
    name in INHERITED_SETTINGS
      ? settings[INHERITED_SETTINGS[name]!] === undefined
      : !/^(UNDERSTUDY|POSTGRES)_/.test(name);
  const guardian = fork(fileURLToPath(GUARDIAN), {
    // In a session of its own, the guardian survives a signal to the test's process group.
    detached: true,
    execArgv: [],
    env: Object.fromEntries(Object.entries(process.env).filter(([name]) => isInherited(name))),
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
  guardian.send({ settings } satisfies GuardianRequest);
  const reply = await Promise.race([
    new Promise<GuardianReply>(resolve => guardian.once('message', resolve)),
    ended.then(why => ({ kind: 'failed', code: 'supervisor-failed', message: why ?? 'it was stopped' }) as const),
  ]);
  if (reply.kind === 'failed') {
    await end();
    throw Object.assign(new Error(`The cluster did not start: ${reply.message}`), { code: reply.code });
  }
  // A cluster that nobody stops must not keep the test process alive.
  guardian.unref();
  guardian.channel?.unref();
  return {
    ...reply,
    async stop() {
      const problem = await end();
      if (problem !== null) throw new Error(`The cluster in ${reply.directory} was not removed: ${problem}.`);
    },
  };
}
