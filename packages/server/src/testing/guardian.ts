// The process that owns a test's cluster. It runs `understudy up` in a temporary directory, and removes both when the
// IPC channel to the test process closes. The operating system closes that channel even if the test process is killed.

import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { DetachedSupervisorMessage } from '../cli/up/background-messages.ts';
import { stopOrphanedServers } from '../cluster-dir/orphans.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import { readRuntimeFile } from '../cluster-dir/runtime-file.ts';
import type { GuardianReply, GuardianRequest } from './messages.ts';

const BIN = fileURLToPath(new URL('../../bin/understudy.mjs', import.meta.url));
/** A supervisor that has not stopped after this time is killed. */
const STOP_TIMEOUT_MS = 30_000;
const MAX_OUTPUT_LENGTH = 2000;

let owned: { readonly parent: string; supervisor?: ChildProcess } | null = null;
let isCleaningUp = false;

function reply(message: GuardianReply): void {
  if (process.connected) process.send?.(message, undefined, undefined, () => undefined);
}

function start({ settings }: GuardianRequest): void {
  const parent = mkdtempSync(join(tmpdir(), 'understudy-'));
  owned = { parent };
  // Under root, PostgreSQL runs as another account.
  chmodSync(parent, 0o711);
  const [directory, config] = [join(parent, 'data'), join(parent, 'understudy.yaml')];
  writeFileSync(config, JSON.stringify(settings), { mode: 0o600 });
  const supervisor = fork(BIN, ['up', '--background', '--data', directory, '--config', config], {
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  owned.supervisor = supervisor;
  let output = '';
  supervisor.stderr?.on('data', (data: Buffer) => (output = `${output}${data}`.slice(-MAX_OUTPUT_LENGTH)));
  supervisor.on('message', (message: DetachedSupervisorMessage) => {
    if (message.kind === 'failed') {
      const { code, message: text, action } = message.error;
      reply({ kind: 'failed', code, message: `${text} ${action}` });
    } else if (message.kind === 'healthy') {
      const { http, token } = readRuntimeFile(clusterPaths(directory).runtimeFile)!;
      reply({ kind: 'started', directory, apiUrl: `http://${formatHostPort(http.host, http.port)}`, token });
    }
  });
  supervisor.on('error', replyWithError);
  supervisor.on('close', (code, signal) =>
    replyWithError(
      new Error(output.trim().replace(/^error: /, '') || `\`understudy up\` ended with ${signal ?? code}`),
    ),
  );
}

function replyWithError({ message }: Error): void {
  reply({ kind: 'failed', code: 'supervisor-failed', message });
}

async function cleanUp(): Promise<void> {
  if (isCleaningUp) return;
  isCleaningUp = true;
  if (owned !== null) {
    const { parent, supervisor } = owned;
    if (supervisor?.kill('SIGTERM')) {
      setTimeout(() => supervisor.kill('SIGKILL'), STOP_TIMEOUT_MS);
      await once(supervisor, 'exit');
    }
    await stopOrphanedServers(join(parent, 'data'));
    rmSync(parent, { recursive: true, force: true, maxRetries: 5 });
  }
  process.exit(0);
}

process.once('message', (request: GuardianRequest) => {
  try {
    if (!isCleaningUp) start(request);
  } catch (error) {
    replyWithError(error as Error);
  }
});
for (const event of ['disconnect', 'SIGINT', 'SIGTERM', 'SIGHUP']) process.on(event, () => void cleanUp());
