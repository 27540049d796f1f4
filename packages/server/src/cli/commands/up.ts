// `understudy up`: creates or starts a single-machine cluster.

import { formatRecoveryTarget } from '@understudy/core/archive';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { isConnectionUrl, parseConnectionUrl } from '@understudy/core/routing';
import { removeUrlPassword } from '../../api/redact.ts';
import { hasClusterData } from '../../cluster-dir/directory.ts';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import type { DataOrigin } from '../../provision/origin.ts';
import { discardSpares, spawnSpares } from '../../supervisor/processes/spawn-program.ts';
import { inspectLocalCluster, requireNoRunningImport } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { chooseNewClusterDirectory } from '../options/data-dir.ts';
import { parseRecoveryTargetOption, resolveArchiveUrlOrPath } from '../options/recovery-target.ts';
import { loadUpSettings, type UpOptions } from '../options/up.ts';
import { listInitialDatabaseNotices } from '../up/initial-database-notices.ts';

const MAX_START_ATTEMPTS = 5;

/**
 * Starts the cluster in this process or in a detached one, first creating the cluster if it does not exist. A cluster
 * that is already running is not restarted. `args` is the command line from which `options` came.
 */
export async function run(
  context: CommandContext,
  options: UpOptions,
  args: readonly string[] = process.argv.slice(2),
): Promise<ExitCode> {
  if (options.url !== undefined)
    throw new UnderstudyError('bad-option', {
      option: '--url',
      why: '`up` can only start a cluster on this machine',
      command: 'up',
    });
  const loadedSettings = await loadUpSettings(context, options);
  const { path, fallbackReason } = await chooseNewClusterDirectory(loadedSettings, context.cwd);
  if (fallbackReason !== null && !options.background)
    context.terminal.err(`The data goes to ${path}, because ${fallbackReason}.\n`);
  const json = options.json ?? false;
  let origin = await parseDataOrigin(context, options, loadedSettings.settings.backups.keyFile);
  if (origin !== null && (await hasClusterData(clusterPaths(path)))) {
    if (!options.background) throw new UnderstudyError('restore-into-existing', { path });
    // This process is a detached supervisor that was killed and then restarted with its original arguments. The data
    // was already restored during the first run, so ignore the restore options.
    origin = null;
  }
  if (!options.background)
    for (const notice of await listInitialDatabaseNotices(loadedSettings, clusterPaths(path), origin, context.env))
      context.terminal.err(`${notice}\n`);
  if (options.claimArchive && !options.background)
    await (await import('../../provision/restore.ts')).claimClusterArchive(
      clusterPaths(path),
      loadedSettings.settings.backups.keyFile,
    );
  // A killed supervisor is restarted automatically, so another one may start, or fail to start, at this moment.
  for (let attempt = 1; !options.background; attempt++) {
    if (inspectLocalCluster(path).supervisorPid !== null) {
      requireNoRunningImport(inspectLocalCluster(path));
      if (origin !== null && attempt === 1) throw new UnderstudyError('restore-into-existing', { path });
      const { handleAlreadyRunningCluster } = await import('../up/already-running.ts');
      const code = await handleAlreadyRunningCluster(path, loadedSettings, context, options);
      if (code !== null) return code;
    }
    if (!options.detach) break;
    const { startDetached } = await import('../up/detached.ts');
    try {
      return await startDetached(
        path,
        context,
        json,
        buildSupervisorArgs(args, options, origin),
        options.hidesReleaseCheck,
      );
    } catch (error) {
      const isTaken = error instanceof UnderstudyError && error.code === 'already-running';
      if (!isTaken || attempt === MAX_START_ATTEMPTS) throw error;
    }
  }
  // The number of members is a guess, because only the cluster's state has it.
  if (origin === null)
    spawnSpares([...Array<string>(loadedSettings.settings.replicas + 1).fill('agent/main'), 'proxy/main']);
  await (await import('../up/foreground.ts'))
    .runForeground(loadedSettings, path, context, {
      json,
      isDetachedChild: options.background ?? false,
      isTemporary: options.temporary,
      origin,
      reloadSettings: () => loadUpSettings(context, options),
    })
    .finally(discardSpares);
  return EXIT_CODES.ok;
}

/**
 * Builds the detached supervisor's command line. A relative time such as `10m-ago` is replaced by an absolute time,
 * because the supervisor parses its arguments later, and again after each restart.
 */
function buildSupervisorArgs(
  ownArgs: readonly string[],
  options: UpOptions,
  origin: DataOrigin | null,
): readonly string[] {
  const args = movePasswordFlagToEnvironment(movePasswordToEnvironment(ownArgs, options), options);
  const { at } = options;
  if (at === undefined || origin?.kind !== 'archive') return args;
  const absoluteTarget = formatRecoveryTarget(origin.target);
  return args.map(arg => (arg === at ? absoluteTarget : arg === `--at=${at}` ? `--at=${absoluteTarget}` : arg));
}

/**
 * Returns the arguments without the password in the --from URL, and puts that password in this process's PGPASSWORD.
 * Every account on the machine can read the arguments of the long-running supervisor.
 */
function movePasswordToEnvironment(args: readonly string[], { from }: UpOptions): readonly string[] {
  if (from === undefined || !isConnectionUrl(from)) return args;
  const { password } = parseConnectionUrl(from);
  if (password !== undefined) process.env['PGPASSWORD'] = password;
  return args.map(arg => arg.replace(from, removeUrlPassword(from).replace(/([?&])password=[^&]*&?/, '$1')));
}

/** Does the same for --password, with UNDERSTUDY_PASSWORD. */
function movePasswordFlagToEnvironment(args: readonly string[], { password }: UpOptions): readonly string[] {
  if (password === undefined) return args;
  process.env['UNDERSTUDY_PASSWORD'] = password;
  return args.filter((arg, i) => !/^--password(=|$)/.test(arg) && args[i - 1] !== '--password');
}

/**
 * Returns where a new cluster gets its initial data: an archive or a running server. Returns null if the cluster
 * starts empty. Throws `bad-option`.
 */
async function parseDataOrigin(
  { cwd, env, terminal }: CommandContext,
  { from, fromPlain, at, backup, follow, forkOf }: UpOptions,
  namedKeyFile: string | null,
): Promise<DataOrigin | null> {
  const badOptionError = (option: string, why: string): UnderstudyError =>
    new UnderstudyError('bad-option', { option, why, command: 'up' });
  if (follow && !isConnectionUrl(from ?? ''))
    throw badOptionError('--follow', 'needs --from with the URL of a running server');
  if ((backup !== undefined || fromPlain) && (from === undefined || isConnectionUrl(from)))
    throw badOptionError(fromPlain ? '--from-plain' : '--backup', 'needs --from with an archive');
  if (from === undefined) {
    if (at !== undefined) throw badOptionError('--at', 'needs --from, which names the archive');
    return null;
  }
  if (isConnectionUrl(from)) {
    if (at !== undefined) throw badOptionError('--at', 'needs an archive: a server can only be copied as it is now');
    const { resolveServerUrl } = await import('../../provision/server-url.ts');
    const endpoint = await resolveServerUrl(from, { env, cwd }, message => terminal.err(`${message}\n`));
    return { kind: 'server', endpoint, followsSource: follow ?? false };
  }
  const { resolveKeyFile } = await import('../../provision/archive-config.ts');
  return {
    kind: 'archive',
    from: resolveArchiveUrlOrPath(from, cwd, '--from', 'up'),
    keyFile: fromPlain ? null : resolveKeyFile(undefined, namedKeyFile),
    target: parseRecoveryTargetOption(at ?? 'latest', '--at', 'up'),
    backupId: backup,
    ...(forkOf && { purpose: { kind: 'fork' } }),
  };
}
