// `understudy up`: creates or starts a single-machine cluster.

import { formatRecoveryTarget } from '@understudy/core/archive';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { isConnectionUrl, parseConnectionUrl } from '@understudy/core/routing';
import { removeUrlPassword } from '../../api/redact.ts';
import { hasClusterData } from '../../cluster-dir/directory.ts';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import type { ImportAccessOptions } from '../../provision/import-access-rules.ts';
import type { DataOrigin } from '../../provision/origin.ts';
import type { LoadedSettings } from '../../settings/load.ts';
import { discardSpares, spawnSpares } from '../../supervisor/processes/spawn-program.ts';
import { inspectLocalCluster, requireNoRunningImport } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { chooseNewClusterDirectory } from '../options/data-dir.ts';
import { readAccessRulesOption, requireServerForImportOptions } from '../options/import-options.ts';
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
  const isRestored = options.from !== undefined && (await hasClusterData(clusterPaths(path)));
  // A detached supervisor that was killed is restarted with its original arguments. The data was restored during the
  // first run, and the files that those arguments name may be gone.
  const origin = isRestored && options.background ? null : await parseDataOrigin(context, options, loadedSettings);
  if (origin !== null && isRestored) throw new UnderstudyError('restore-into-existing', { path });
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
  options: UpOptions,
  loadedSettings: LoadedSettings,
): Promise<DataOrigin | null> {
  const { from, fromPlain, at, backup, follow = false, trustOwners, forkOf } = options;
  const badOptionError = (option: string, why: string): UnderstudyError =>
    new UnderstudyError('bad-option', { option, why, command: 'up' });
  requireServerForImportOptions(options, 'up');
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
    const access = await readImportAccess(cwd, options, loadedSettings);
    return { kind: 'server', endpoint, followsSource: follow, trustsOwners: trustOwners, access };
  }
  const { resolveKeyFile } = await import('../../provision/archive-config.ts');
  return {
    kind: 'archive',
    from: resolveArchiveUrlOrPath(from, cwd, '--from', 'up'),
    keyFile: fromPlain ? null : resolveKeyFile(undefined, loadedSettings.settings.backups.keyFile),
    target: parseRecoveryTargetOption(at ?? 'latest', '--at', 'up'),
    backupId: backup,
    ...(forkOf && { purpose: { kind: 'fork' } }),
  };
}

/** Throws `bad-option` or `bad-config`. */
async function readImportAccess(
  cwd: string,
  options: UpOptions,
  { file, settings }: LoadedSettings,
): Promise<ImportAccessOptions> {
  const inFile = file?.declared['accessRules'] ?? false;
  if (inFile !== false && typeof inFile !== 'string')
    throw new UnderstudyError('bad-config', { path: file!.path, why: 'accessRules must be a text' });
  const declared = inFile === false ? null : inFile;
  const given = await readAccessRulesOption(options.accessRules, cwd, 'up');
  if (declared !== null && given !== null) {
    const why = `${file!.path} has \`accessRules\`, which would replace these rules`;
    throw new UnderstudyError('bad-option', { option: '--access-rules', why, command: 'up' });
  }
  const hasUnixSocket = settings.socketDir !== null;
  return { declared, given, adminHosts: [settings.host], canRoutersLogInWithoutPassword: true, hasUnixSocket };
}
