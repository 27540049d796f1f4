// Builds the `ServerSpec` of an agent's PostgreSQL server when the agent starts.

import { join } from 'node:path';
import { chownToAccount, exists, getSharedMemoryBytes, type OsAccount, restrictPermissions } from '@understudy/os';
import { mkdir } from '@understudy/os/fs';
import { installTlsFiles, tlsFilePaths } from '@understudy/postgres/client';
import { DEFAULT_SETTINGS, type ServerSpec } from '@understudy/postgres/config';
import { memberPaths } from '@understudy/postgres/formats';
import type { PostgresProvider } from '@understudy/postgres/install';
import { hasForcedCronWorkers } from '@understudy/postgres/instance';
import { type MachineFiles, openMachineFiles } from './machine-files.ts';
import { readWalLimits } from './maintenance/wal-retention-check.ts';
import type { AgentOptions } from './messages.ts';

/** Creates the member's directory, installs its certificate, and returns the fixed configuration of its server. */
export async function prepareServerSpec(
  options: AgentOptions,
  provider: PostgresProvider,
  account: OsAccount | null,
  files: MachineFiles = openMachineFiles(options),
): Promise<ServerSpec> {
  const { directory, port, host, applyDelayMs, postgres, credentials } = options;
  await mkdir(directory, { recursive: true, mode: 0o700 });
  await chownToAccount(account, directory);
  // The server's Unix socket is in this directory, which a Kubernetes volume or an operator may have opened.
  await restrictPermissions(directory, 0o700);
  const tlsDirectory = options.tls ? join(directory, 'tls') : null;
  if (tlsDirectory)
    await installTlsFiles(account, files.readTls, tlsDirectory).catch(async (error: unknown) => {
      // The files that were installed earlier keep working, and the next check logs the error.
      if (!(await exists(tlsFilePaths(tlsDirectory).key))) throw error;
    });
  const paths = memberPaths(directory);
  await restrictPermissions(paths.dataDirectory, 0o750);
  const settings = {
    ...DEFAULT_SETTINGS,
    ...(await readWalLimits(paths)),
    ...options.server,
    sharedMemoryBytes: await getSharedMemoryBytes(),
    port,
    listenAddress: host,
    applyDelayMs,
    tlsDirectory,
    operatorSettings: postgres,
  };
  const hadForcedCronWorkers = await hasForcedCronWorkers(paths.dataDirectory);
  return { provider, account, paths, settings, credentials, hadForcedCronWorkers };
}
