// The `doctor` check for data that a restore, an upgrade or a repair has kept as a precaution.

import { join } from 'node:path';
import { formatBytes } from '@understudy/core/cluster';
import { filterAccessible } from '@understudy/os';
import { lstat, readdir } from '@understudy/os/fs';
import { memberPaths } from '@understudy/postgres/formats';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { type DoctorResult, passedResult, warningResult } from './check.ts';

const listPaths = async (directory: string): Promise<string[]> =>
  (await readdir(directory).catch(() => [])).map(name => join(directory, name));

export async function checkKeptData({
  cluster: { paths },
}: {
  readonly cluster: { readonly paths: ClusterPaths };
}): Promise<DoctorResult> {
  const candidates = await listPaths(paths.preRestore);
  for (const member of await listPaths(paths.members)) {
    const { dataDirectory: data, divergedDirectory } = memberPaths(member);
    const isSetAside = (path: string): boolean => path === `${data}.replaced` || path.startsWith(`${data}.before-`);
    candidates.push(...(await listPaths(member)).filter(isSetAside), divergedDirectory);
  }
  const found: string[] = [];
  for (const path of await filterAccessible(candidates)) found.push(`${path} (${formatBytes(await measure(path))})`);
  if (found.length === 0) return passedResult('kept data', 'none');
  return warningResult(
    'kept data',
    found.join(', '),
    'Delete what you no longer need, while no restore or repair is running. For the data from before an upgrade, use `understudy cluster upgrade --confirm`.',
  );
}

/** Returns the bytes of all files below the path, without following links. */
async function measure(path: string): Promise<number> {
  const stats = await lstat(path).catch(() => null);
  if (!stats?.isDirectory()) return stats?.size ?? 0;
  let bytes = 0;
  for (const entry of await listPaths(path)) bytes += await measure(entry);
  return bytes;
}
