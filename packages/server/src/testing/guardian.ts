// The process that owns a test's cluster. It creates a temporary directory and runs `understudy up` there on request.
// It removes the directory and any cluster in it when the IPC channel to the test process closes. The operating system
// closes that channel even if the test process is killed.

import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from '@understudy/os/fs';
import type { DetachedSupervisorMessage } from '../cli/up/background-messages.ts';
import { resolveFilePaths } from '../settings/file-entries.ts';
import type { GuardianReply, GuardianRequest } from './messages.ts';

const BIN = fileURLToPath(new URL('../../bin/understudy.mjs', import.meta.url));
/** A supervisor that has not stopped after this time is killed. */
const STOP_TIMEOUT_MS = 30_000;
const MAX_OUTPUT_LENGTH = 2000;

let parent: string | null = null;
let supervisor: ChildProcess | null = null;
let isCleaningUp = false;

const dataDirectory = (): string => join(parent!, 'data');

function reply(message: GuardianReply): void {
  if (process.connected) process.send?.(message, undefined, undefined, () => undefined);
}

function createDirectory(): void {
  parent = mkdtempSync(join(tmpdir(), 'understudy-'));
  // Under root, PostgreSQL runs as another account.
  chmodSync(parent, 0o711);
  reply({ kind: 'created', parent, directory: dataDirectory() });
}

function start({ settings, cwd, env }: GuardianRequest): void {
  const config = join(parent!, 'understudy.yaml');
  // The caller's paths start at its working directory, and not at this file's.
  const content = resolveFilePaths({ path: join(cwd, 'understudy.yaml'), content: settings }, cwd);
  const resolvePassword = (key: string, value: unknown): unknown =>
    key === 'passwordFile' && typeof value === 'string' ? resolve(cwd, value) : value;
  writeFileSync(config, JSON.stringify(content, resolvePassword), { mode: 0o600 });
  supervisor = fork(BIN, ['up', '--background', '--temporary', '--data', dataDirectory(), '--config', config], {
    cwd,
    env,
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  let output = '';
  supervisor.stderr?.on('data', (data: Buffer) => (output = `${output}${data}`.slice(-MAX_OUTPUT_LENGTH)));
  supervisor.on('message', (message: DetachedSupervisorMessage) => {
    if (message.kind === 'failed') {
      const { code, message: text, action } = message.error;
      reply({ kind: 'failed', code, message: `${text} ${action}` });
    } else if (message.kind === 'healthy') {
      reply({ kind: 'started', url: message.url, apiUrl: message.status.endpoints.http, token: message.token });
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
  if (supervisor?.kill('SIGTERM')) {
    setTimeout(() => supervisor?.kill('SIGKILL'), STOP_TIMEOUT_MS);
    await once(supervisor, 'exit');
  }
  if (parent !== null) {
    const { confineRootFileAccess } = await import('@understudy/os');
    await confineRootFileAccess();
    // This stops a supervisor that the command line has started, or the servers of a killed one.
    const { stopCluster } = await import('../cli/client/stop-cluster.ts');
    const { inspectLocalCluster } = await import('../cli/client/target.ts');
    await stopCluster(inspectLocalCluster(dataDirectory()), () => undefined);
    rmSync(parent, { recursive: true, force: true, maxRetries: 5 });
  }
  process.exit(0);
}

function attempt(step: () => void): void {
  try {
    if (!isCleaningUp) step();
  } catch (error) {
    replyWithError(error as Error);
  }
}

for (const event of ['disconnect', 'SIGINT', 'SIGTERM', 'SIGHUP']) process.on(event, () => void cleanUp());
process.once('message', (request: GuardianRequest) => attempt(() => start(request)));
attempt(createDirectory);
