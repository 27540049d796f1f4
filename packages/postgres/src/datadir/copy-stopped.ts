// Gives a new cluster's replicas their data by copying the primary's directory before its first start. That is several
// times faster than a base backup of the running server.

import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import {
  makePrivateDirectory,
  type OsAccount,
  replaceFileWithoutFsync,
  runCommand,
  withSystemPath,
} from '@understudy/os';
import { readdir, rename, rm } from '@understudy/os/fs';
import { readControlFile } from '../formats/control-file.ts';
import type { MemberPaths } from '../formats/layout.ts';

const TIMEOUT_MS = 3_600_000;

/**
 * Copies the data directory of a server that was shut down cleanly, as that of a standby and without fsync. Returns
 * false if no copy can be made. The target then has no data, and its agent takes a base backup.
 */
export async function copyStoppedServer(
  account: OsAccount | null,
  { dataDirectory: source }: MemberPaths,
  target: MemberPaths,
  signal: AbortSignal,
): Promise<boolean> {
  // A copy would share the original's tablespaces, and would keep WAL for its replication slots.
  for (const name of ['pg_tblspc', 'pg_replslot']) if ((await readdir(join(source, name))).length > 0) return false;
  if ((await readControlFile(source)).state !== 'shut-down') return false;
  await makePrivateDirectory(account, target.memberDirectory);
  // A cp that has outlived its parent must not write into the copy of the next attempt.
  const staging = join(target.memberDirectory, `copy-${randomBytes(4).toString('hex')}`);
  const options = { timeoutMs: TIMEOUT_MS, signal, env: withSystemPath() };
  const result = await runCommand(account, 'cp', ['-R', source, staging], options).catch(() => null);
  if (result?.exitCode !== 0) {
    await rm(staging, { recursive: true, force: true });
    return false;
  }
  await replaceFileWithoutFsync(account, join(staging, 'standby.signal'), '');
  await rename(staging, target.dataDirectory);
  return true;
}
