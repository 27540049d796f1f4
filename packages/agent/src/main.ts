// Entry point of the agent process. The agent exits when its supervisor exits. PostgreSQL keeps running in that case,
// and the next agent attaches to the running postmaster.

import { dirname } from 'node:path';
import {
  becomeAccount,
  choosePostgresOsAccount,
  explainDeniedAccess,
  findControllingAccount,
  makePrivateDirectory,
  type OsAccount,
} from '@understudy/os';
import { chmod } from '@understudy/os/fs';
import { installTlsFiles } from '@understudy/postgres/client';
import { PostgresServer } from '@understudy/postgres/instance';
import { createLinkToParent, openChannel, RemoteStore } from '@understudy/store';
import { saslprep } from '@understudy/wire';
import { Agent } from './agent.ts';
import { type MachineFiles, openMachineFiles, requestMachineFiles } from './machine-files.ts';
import type { AgentOptions, MessageFromAgent, MessageToAgent } from './messages.ts';
import { prepareServerSpec } from './server-spec.ts';
import { InstalledBinaries } from './state/installed-binaries.ts';
import { PromisedTermFile } from './state/promise-file.ts';
import { PromotionMarker } from './state/promotion-marker.ts';

/** How often the certificate files are checked for changes. */
const CERTIFICATE_INTERVAL_MS = 10_000;

function main(): void {
  // The store's first messages may arrive before the `begin` command, so the store channel needs a listener from the
  // start.
  const link = createLinkToParent();
  const control = openChannel(link, 'control');
  const store = new RemoteStore(openChannel(link, 'store'));
  const send = (message: MessageFromAgent): void => control.send(message);
  let agent: Promise<Agent> | null = null;
  const wakeAgent = (): void =>
    void agent?.then(
      startedAgent => startedAgent.wake(),
      () => undefined,
    );
  link.onClose(() => process.exit(0));
  control.onMessage(message => {
    const command = message as MessageToAgent;
    switch (command.kind) {
      case 'begin':
        agent = startAgent(command.options, store, requestMachineFiles(openChannel(link, 'files')), send);
        agent.catch((error: Error) => exitWithError(explainDeniedAccess(error, command.options.directory), send));
        return;
      case 'drained':
        void agent?.then(startedAgent => startedAgent.onRoutersDrained(command.intentId));
        return;
      case 'settings':
        void agent?.then(startedAgent => startedAgent.applySettings(command.postgres));
        return;
      case 'credentials':
        void agent?.then(startedAgent => startedAgent.applyCredentials(command.credentials));
        return;
      case 'wake':
        return wakeAgent();
      case 'retire':
        void agent?.then(startedAgent => startedAgent.stopDeciding());
        return;
      case 'stop':
        void stopAgent(agent, command.timeoutMs, send);
        return;
      default:
        command satisfies never;
    }
  });
  // Node.js has no event for a child process that is stopped by a signal, but SIGCHLD is sent in that case too. Wake
  // the agent so that it checks the postmaster.
  process.on('SIGCHLD', wakeAgent);
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => undefined);
}

async function startAgent(
  options: AgentOptions,
  store: RemoteStore,
  supervisorFiles: MachineFiles,
  send: (message: MessageFromAgent) => void,
): Promise<Agent> {
  const account = await choosePostgresOsAccount();
  const { directory } = options;
  const ownFiles = openMachineFiles(options);
  const provider = await ownFiles.findProvider();
  if (account) await dropRoot(account, options);
  const files = account ? supervisorFiles : ownFiles;
  const binaries = new InstalledBinaries(provider, files.findProvider, files.fingerprintBinaries);
  await binaries.refresh();
  const spec = await prepareServerSpec(options, provider, null, files);
  const server: PostgresServer = new PostgresServer(spec, exit => agent.onPostmasterExit(exit));
  const agent = new Agent(options, {
    store,
    server,
    binaries,
    termPromiseFile: new PromisedTermFile(directory),
    promotionMarker: new PromotionMarker(directory),
    onEvent: event => send({ kind: 'event', event }),
    onUnreadableData: why => send({ kind: 'data-unreadable', why }),
    onLeftCluster: () => send({ kind: 'left' }),
  });
  const { tlsDirectory } = spec.settings;
  if (tlsDirectory) watchCertificate(files, tlsDirectory, server);
  agent.run().catch((error: Error) => exitWithError(error, send));
  return agent;
}

/** Gives the member's directory to PostgreSQL's account, and continues as that account. */
async function dropRoot(account: OsAccount, { directory, credentials }: AgentOptions): Promise<void> {
  if (!(await findControllingAccount([account], dirname(directory)))) {
    await makePrivateDirectory(account, directory);
    // An agent lists the other members of its machine, to keep out of their tablespaces.
    await chmod(dirname(directory), 0o755);
  }
  // This loads the library that a password outside ASCII needs.
  saslprep(JSON.stringify(credentials));
  becomeAccount(account);
}

/**
 * Watches the certificate files and installs a renewed certificate while the server runs. Existing connections
 * continue, and new connections get the new certificate.
 */
function watchCertificate(files: MachineFiles, directory: string, server: PostgresServer): void {
  const reloadIfChanged = async (): Promise<void> => {
    if ((await installTlsFiles(null, files.readTls, directory)) && server.pid !== null) server.reload();
  };
  setInterval(
    () => void reloadIfChanged().catch((error: Error) => process.stderr.write(`certificate: ${error.message}\n`)),
    CERTIFICATE_INTERVAL_MS,
  );
}

async function stopAgent(
  agent: Promise<Agent> | null,
  timeoutMs: number,
  send: (message: MessageFromAgent) => void,
): Promise<void> {
  try {
    await (await agent)?.stop(timeoutMs, () => send({ kind: 'stopping' }));
  } finally {
    send({ kind: 'stopped' });
    process.disconnect?.();
  }
}

/** Reports a fatal error and exits. The supervisor then starts a new agent. */
function exitWithError(error: Error, send: (message: MessageFromAgent) => void): void {
  process.stderr.write(`${error.stack ?? error.message}\n`);
  send({ kind: 'failed', message: error.message });
  setTimeout(() => process.exit(1), 50);
}

main();
