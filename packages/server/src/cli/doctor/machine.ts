// The `doctor` checks of the machine: Node.js, libc, resource limits, disk space and the clock.

import { dirname, join } from 'node:path';
import { computeMemorySettings, computeMemoryShare, formatBytes } from '@understudy/core/cluster';
import { freeBytesAt, getSharedMemoryBytes } from '@understudy/os';
import { existsSync, readdirSync, statSync } from '@understudy/os/fs';
import { listBinarySources } from '../../provision/binaries.ts';
import { readMemoryFacts } from '../../provision/server-defaults.ts';
import { type DoctorCheck, failedResult, passedResult, warningResult } from './check.ts';

const MEGABYTE = 1024 ** 2;
/** PostgreSQL keeps the shared memory of parallel queries in /dev/shm. Containers get 64 MB by default. */
const SHARED_MEMORY_MIN_BYTES = 64 * MEGABYTE;
/** Approximate size of a new three-member cluster. */
const DISK_MIN_BYTES = 500 * MEGABYTE;
/** Each client of the router uses two or three file descriptors. */
const OPEN_FILES_MIN = 4096;
/** If the state file's modification time is more than this far in the future, the clock must have been set back. */
const CLOCK_TOLERANCE_MS = 60_000;

export const checkNodeVersion: DoctorCheck = () =>
  passedResult('node', `Node.js ${process.versions.node} on ${process.platform}-${process.arch}`);

interface ProcessReport {
  readonly header: { readonly glibcVersionRuntime?: string };
  readonly userLimits?: { readonly open_files?: { readonly soft: number | string } };
}

/** Checks for glibc. The embedded and conda-forge PostgreSQL binaries are linked against glibc, which Alpine lacks. */
export const checkLibc: DoctorCheck = async ({ loadedSettings }) => {
  const { glibcVersionRuntime } = (process.report.getReport() as unknown as ProcessReport).header;
  if (process.platform !== 'linux') return passedResult('libc', 'not Linux: nothing to check');
  if (glibcVersionRuntime) return passedResult('libc', `glibc ${glibcVersionRuntime}`);
  const action = 'Install PostgreSQL 14 to 19 and use --provider system, or use an image with glibc (Debian).';
  const [source] = await listBinarySources(loadedSettings.settings);
  return source === 'system'
    ? passedResult('libc', 'no glibc, but it is not needed')
    : failedResult('libc', `no glibc (musl?): PostgreSQL of the provider ${source} cannot run here`, action);
};

export const checkOpenFileLimit: DoctorCheck = () => {
  const soft = (process.report.getReport() as unknown as ProcessReport).userLimits?.open_files?.soft;
  if (typeof soft !== 'number' || soft >= OPEN_FILES_MIN)
    return passedResult('open files', `limit ${soft ?? 'unknown'}`);
  return warningResult(
    'open files',
    `only ${soft} can be open at the same time`,
    'Raise the limit (ulimit -n 65536) to serve more than a few hundred clients.',
  );
};

export const checkSharedMemory: DoctorCheck = async () => {
  if (!existsSync('/dev/shm')) return passedResult('shared memory', 'no /dev/shm: PostgreSQL uses another type');
  const free = await freeBytesAt('/dev/shm');
  if (free >= SHARED_MEMORY_MIN_BYTES) return passedResult('shared memory', `${formatBytes(free)} free in /dev/shm`);
  return warningResult(
    'shared memory',
    `only ${formatBytes(free)} free in /dev/shm`,
    'Parallel queries may fail; in Docker use --shm-size=256m.',
  );
};

/** Explains the defaults of PostgreSQL's memory settings. */
export const checkMemory: DoctorCheck = async ({ loadedSettings: { settings }, cluster }) => {
  const members = listMemberDirectories(cluster.paths.members).length || settings.replicas + 1;
  const facts = readMemoryFacts({ ...settings, host: cluster.runtime?.router.host ?? settings.host }, members);
  const share = computeMemoryShare(facts);
  const values = Object.entries(computeMemorySettings(share, await getSharedMemoryBytes())).map(
    ([name, value]) => `${name} ${value}`,
  );
  const total = facts.configuredBytes ?? facts.availableBytes;
  const reason =
    share < Math.floor(total / members)
      ? `a cluster on a loopback address stays small, although there are ${formatBytes(total)} (see \`memory\`)`
      : `${formatBytes(total)} ${facts.configuredBytes === null ? 'of this machine or its cgroup' : 'of `memory`'}, divided by ${members}`;
  const message = `${formatBytes(share)} a member: ${reason}. Defaults: ${values.join(', ')}`;
  return total <= facts.availableBytes
    ? passedResult('memory', message)
    : warningResult('memory', message, `Lower \`memory\`: there are only ${formatBytes(facts.availableBytes)}.`);
};

function listMemberDirectories(directory: string): readonly string[] {
  return existsSync(directory) ? readdirSync(directory).map(id => join(directory, id)) : [];
}

export const checkDiskSpace: DoctorCheck = async ({ cluster }) => {
  let root = cluster.paths.root;
  while (!existsSync(root)) root = dirname(root);
  // Each member directory may be on a separate disk.
  const paths = [root, ...listMemberDirectories(cluster.paths.members)];
  const volumes = await Promise.all(paths.map(async path => ({ path, free: await freeBytesAt(path) })));
  const { path, free } = volumes.reduce((least, volume) => (volume.free < least.free ? volume : least));
  if (free >= DISK_MIN_BYTES) return passedResult('disk', `${formatBytes(free)} free at ${path}`);
  return failedResult(
    'disk',
    `only ${formatBytes(free)} free at ${path}`,
    volumes.length > 1
      ? 'Free some space, or make the disk larger: on a full disk writes fail.'
      : `A new cluster needs ${formatBytes(DISK_MIN_BYTES)}: free some space, or choose another disk with --data.`,
  );
};

/**
 * Checks whether the clock was set back. The result is at most a warning: data safety does not depend on the clock, but
 * timestamps in data and logs would be wrong.
 */
export const checkClockNotSetBack: DoctorCheck = ({ cluster }) => {
  const { state } = cluster.paths;
  const mtimeAheadMs = existsSync(state) ? statSync(state).mtimeMs - Date.now() : 0;
  if (mtimeAheadMs <= CLOCK_TOLERANCE_MS) return passedResult('clock', new Date().toISOString());
  return warningResult(
    'clock',
    `the state file is ${Math.round(mtimeAheadMs / 1000)} s in the future`,
    'The clock was set back. Correct it (timedatectl). No data is at risk, but the times in logs are wrong.',
  );
};
