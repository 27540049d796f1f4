// `understudy cluster adopt`: starts managing a running PostgreSQL server, without restarting it or moving its data.

import { resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { CheckResult } from '@understudy/core/import';
import { clusterPaths } from '../../../cluster-dir/paths.ts';
import type { AdoptionReport, AdoptRequest } from '../../../provision/adopt.ts';
import { adoptAsClusterMember } from '../../../provision/adopt-into-etcd.ts';
import { adoptAsSingleMachineCluster } from '../../../provision/adopt-into-file.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { chooseNewClusterDirectory } from '../../options/data-dir.ts';
import { loadServiceConfig, type ServiceOptions } from '../../options/service.ts';
import { loadUpSettings, type UpOptions } from '../../options/up.ts';
import { startDetached } from '../../up/detached.ts';

/** Flags for a single-machine cluster. With --config, the file provides these settings. */
const SINGLE_MACHINE_FLAGS = ['replicas', 'port', 'httpPort', 'binDir'] as const;

export interface AdoptOptions extends ServiceOptions, Pick<UpOptions, (typeof SINGLE_MACHINE_FLAGS)[number]> {
  readonly pgdata?: string;
  readonly dbUser?: string;
  readonly dryRun?: boolean;
}

/**
 * Adopts a running server as this machine's member, or as the primary of a new single-machine cluster. Exits with 6 if
 * a check refuses the adoption.
 */
export async function run(context: CommandContext, options: AdoptOptions): Promise<ExitCode> {
  const { terminal } = context;
  const request: AdoptRequest = {
    dataDirectory: options.pgdata === undefined ? null : resolve(context.cwd, options.pgdata),
    role: options.dbUser ?? null,
    password: context.env['PGPASSWORD'] || null,
    mode: options.dryRun ? 'dry-run' : 'adopt',
    onProgress: message => terminal.err(`${message}\n`),
  };
  if (!(options.config ?? context.env['UNDERSTUDY_CONFIG']))
    return await adoptAndStartSingleMachineCluster(context, options, request);
  if (SINGLE_MACHINE_FLAGS.some(name => options[name] !== undefined))
    throw new UnderstudyError('bad-option', {
      option: '--config',
      why: 'cannot be used with the options for one machine',
      command: 'cluster adopt',
    });
  const report = await adoptAsClusterMember(await loadServiceConfig(context, options, 'cluster adopt'), request);
  const exitCode = reportOutcome(context, options, report);
  if (report.outcome === 'adopted' && !options.json)
    terminal.out(
      `\nThe ${report.role} is now member ${report.member}. Start its service: \`understudy member --config …\`, or systemctl enable --now understudy-member.\n`,
    );
  return exitCode;
}

/**
 * Adopts the server, then starts the cluster in the background like `up --detach`. With --json, a successful adoption
 * prints only the status document.
 */
async function adoptAndStartSingleMachineCluster(
  context: CommandContext,
  options: AdoptOptions,
  request: AdoptRequest,
): Promise<ExitCode> {
  const loadedSettings = await loadUpSettings(context, options);
  const { path } = await chooseNewClusterDirectory(loadedSettings, context.cwd);
  const report = await adoptAsSingleMachineCluster(loadedSettings, clusterPaths(path), request);
  if (report.outcome !== 'adopted') return reportOutcome(context, options, report);
  if (!options.json) printReport(context, report);
  const { port, httpPort } = options;
  const portArgs = [...(port ? ['--port', port] : []), ...(httpPort ? ['--http-port', httpPort] : [])];
  return await startDetached(path, context, options.json ?? false, ['up', '--data', path, ...portArgs]);
}

function reportOutcome(context: CommandContext, options: AdoptOptions, report: AdoptionReport): ExitCode {
  if (options.json) context.terminal.out(`${JSON.stringify(report)}\n`);
  else printReport(context, report);
  if (report.outcome !== 'refused') return EXIT_CODES.ok;
  const why = report.findings.filter(({ level }) => level === 'stop').map(({ message }) => message.replace(/\.$/, ''));
  if (!options.json) throw new UnderstudyError('adoption-refused', { why: why.join('; ') });
  return EXIT_CODES.refused;
}

function printReport({ terminal }: CommandContext, { findings, steps, outcome }: AdoptionReport): void {
  const { outColors } = terminal;
  const labels: Record<CheckResult['level'], string> = {
    stop: outColors.red('STOP'),
    warn: outColors.yellow('warn'),
    note: 'note',
    ok: outColors.green('ok  '),
  };
  for (const { level, message, action } of findings) {
    terminal.out(`${labels[level]}  ${message}\n${action === null ? '' : `      ${outColors.dim(`-> ${action}`)}\n`}`);
  }
  if (outcome === 'possible') {
    terminal.out(`\nWhat would be done:\n${steps.map((step, i) => `${i + 1}. ${step}`).join('\n')}\n`);
    terminal.err('nothing was done (--dry-run)\n');
  }
}
