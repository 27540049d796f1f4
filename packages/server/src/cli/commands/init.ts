// `understudy init`: generates the configuration files, certificates and secrets of a multi-machine cluster.

import { resolve } from 'node:path';
import { formatRecoveryTargetTime } from '@understudy/core/archive';
import { ALONE_UNTIL_FIRST_REPLICA, EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { isConnectionUrl } from '@understudy/core/routing';
import { parseAccessRules } from '@understudy/postgres/config';
import { UNQUOTED_ROLE_NAME_PATTERN } from '../../cluster-dir/secrets.ts';
import { type ClusterLayout } from '../../machine/config-files.ts';
import { generateMachineDirectories, readSavedClusterLayout } from '../../machine/prepare-machines.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import {
  type ImportCliOptions,
  readAccessRulesOption,
  requireServerForImportOptions,
} from '../options/import-options.ts';
import { resolveInitSource } from '../options/init-source.ts';
import { parseRecoveryTargetOption, resolveArchiveUrlOrPath } from '../options/recovery-target.ts';

export interface InitOptions extends CommonCliOptions, ImportCliOptions {
  readonly machines?: string;
  readonly etcd?: string;
  readonly members?: string;
  readonly proxies?: string;
  readonly out: string;
  readonly cluster?: string;
  readonly dataDir?: string;
  readonly provider?: string;
  readonly superuser?: string;
  readonly postgres?: string;
  readonly renew?: boolean;
  readonly rotate?: boolean;
  readonly rotateAll?: boolean;
  readonly fromPlain?: boolean;
  readonly at?: string;
  readonly backup?: string;
}

/**
 * Warnings printed after secrets are rotated. --rotate keeps the superuser password, even if that password has leaked.
 * --rotate-all changes it, which locks out applications that still use the old password.
 */
const SUPERUSER_NOTICES = {
  rotate: "The superuser's password is unchanged. If secrets.json has leaked, run this again with --rotate-all.",
  'rotate-all':
    "The superuser's password changes once all machines have the new secrets.json. Applications that log in with it will need the new one, from that file.",
};

const NO_BACKUPS_NOTICE =
  'The cluster will have no backups until you add `backups: { to: s3://bucket/prefix }`, or a shared directory, to each member.yaml. See docs/operating/backups.md.';

/** Writes a directory for each machine, with its configuration files, its certificate and the shared secrets. */
export async function run(context: CommandContext, options: InitOptions): Promise<ExitCode> {
  const directory = resolve(context.cwd, options.out);
  const mode = options.rotateAll ? 'rotate-all' : options.rotate ? 'rotate' : options.renew ? 'renew' : 'new';
  const { from = '', follow = false, trustOwners } = options;
  requireServerForImportOptions(options, 'init');
  const accessRules = await readAccessRulesOption(options.accessRules, context.cwd, 'init');
  if (accessRules) parseAccessRules(accessRules);
  const base = {
    ...parseLayout(options, readSavedClusterLayout(directory)),
    ...parseRestoreOptions(options, context.cwd),
  };
  const source = isConnectionUrl(from)
    ? await resolveInitSource(from, context, base.postgresMajor !== undefined)
    : null;
  const postgresMajor = base.postgresMajor ?? source?.server?.major;
  const choices = {
    follow,
    adminHosts: [...new Set([...base.members, ...base.proxies])],
    ...(accessRules !== null && { accessRules }),
    ...(trustOwners && { trustOwners }),
  };
  const layout = { ...base, postgresMajor, ...(source && { restore: { ...source.restore, ...choices } }) };
  const superuser = options.superuser ?? source?.server?.superuserRole;
  const { addresses, editedFiles } = await generateMachineDirectories(
    directory,
    layout,
    mode,
    superuser,
    source?.files,
  );
  context.terminal.out(
    options.json
      ? `${JSON.stringify({ directory, addresses, kept: editedFiles })}\n`
      : `${addresses.map(address => `${directory}/${address}/  goes to /etc/understudy/ on ${address}`).join('\n')}\n` +
          `${directory}/ca/  stays where it is safe: whoever has ca.key can make members\n` +
          editedFiles
            .map(name => `${directory}/${name}  was edited and stays; ${name}.new is what would have been written\n`)
            .join(''),
  );
  if (mode === 'new') context.terminal.err(`${NO_BACKUPS_NOTICE}\n`);
  if (mode === 'new' && layout.members.length > 1)
    context.terminal.err(`When the cluster first starts, ${ALONE_UNTIL_FIRST_REPLICA}.\n`);
  if (mode === 'new' && base.restore)
    context.terminal.err(
      `The restored cluster's superuser gets a new password, which is in ${directory}/ca/secrets.json.\n`,
    );
  if (mode === 'rotate' || mode === 'rotate-all') context.terminal.err(`${SUPERUSER_NOTICES[mode]}\n`);
  return EXIT_CODES.ok;
}

/**
 * Parses --from (the archive) and --at (the recovery target). The archive need not be reachable from this machine. A
 * relative or local time is converted to an absolute time now, using this machine's time zone.
 */
function parseRestoreOptions(
  { from, fromPlain, at, backup }: InitOptions,
  cwd: string,
): Pick<ClusterLayout, 'restore'> {
  const isServer = isConnectionUrl(from ?? '');
  if (fromPlain && (from === undefined || isServer)) throwBadOption('--from-plain', 'needs --from with an archive');
  if (from === undefined || isServer)
    return (at ?? backup) === undefined
      ? {}
      : throwBadOption(at === undefined ? '--backup' : '--at', 'needs --from with an archive');
  const target = parseRecoveryTargetOption(at ?? 'latest', '--at', 'init');
  return {
    restore: {
      from: resolveArchiveUrlOrPath(from, cwd, '--from', 'init'),
      at: target.kind === 'time' ? `${formatRecoveryTargetTime(target)}:00` : (at ?? 'latest'),
      ...(backup !== undefined && { backup }),
      ...(fromPlain && { plain: true }),
    },
  };
}

function throwBadOption(option: string, why: string): never {
  throw new UnderstudyError('bad-option', { option, why, command: 'init' });
}

function parseLayout(options: InitOptions, previousLayout: ClusterLayout | null): ClusterLayout {
  const parseAddressList = (text: string | undefined): readonly string[] =>
    (text ?? options.machines ?? '')
      .split(',')
      .map(address => address.trim())
      .filter(address => address !== '');
  const layout = {
    cluster: options.cluster ?? previousLayout?.cluster ?? 'main',
    etcd: parseAddressList(options.etcd),
    members: parseAddressList(options.members),
    proxies: parseAddressList(options.proxies),
    dataDirectory: options.dataDir ?? previousLayout?.dataDirectory ?? '/var/lib/understudy',
    provider: options.provider ?? previousLayout?.provider ?? 'auto',
    postgresMajor: options.postgres === undefined ? previousLayout?.postgresMajor : Number(options.postgres),
  };
  if (!/^(1[4-9]|[2-9]\d)$/.test(options.postgres ?? '14'))
    throwBadOption('--postgres', 'must be a major version, 14 or later');
  if (!/^[a-z][a-z0-9_-]{0,31}$/.test(layout.cluster))
    throwBadOption('--cluster', `${layout.cluster} is not a name of lower-case letters, digits, - and _`);
  if (layout.etcd.length === 0 || layout.members.length === 0) throwBadOption('--machines', 'no addresses are given');
  const invalidAddress = [...layout.etcd, ...layout.members, ...layout.proxies].find(
    address => !/^[A-Za-z0-9][A-Za-z0-9.:-]{0,252}$/.test(address),
  );
  if (invalidAddress !== undefined) throwBadOption('--machines', `${invalidAddress} is no address or host name`);
  if (options.superuser !== undefined && !UNQUOTED_ROLE_NAME_PATTERN.test(options.superuser))
    throwBadOption('--superuser', `${options.superuser} is not a name of lower-case letters, digits and _`);
  if (!['auto', 'embedded', 'system', 'conda'].includes(layout.provider))
    throwBadOption('--provider', 'must be auto, system, conda or embedded');
  return layout as ClusterLayout;
}
