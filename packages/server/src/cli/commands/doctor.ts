// `understudy doctor`: runs the checks that decide whether this machine can run a cluster, and prints their results.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { loadCommandSettings } from '../../settings/load.ts';
import { findLocalCluster } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { rewriteCommandHints } from '../context/command-hints.ts';
import type { Terminal } from '../context/terminal.ts';
import { checkArchiveIsWritable } from '../doctor/archive.ts';
import type { DoctorCheck, DoctorResult } from '../doctor/check.ts';
import { checkKeptData } from '../doctor/kept-data.ts';
import {
  checkClockNotSetBack,
  checkDiskSpace,
  checkLibc,
  checkMemory,
  checkNodeVersion,
  checkOpenFileLimit,
  checkSharedMemory,
} from '../doctor/machine.ts';
import { checkOutputPlugins } from '../doctor/output-plugins.ts';
import {
  checkDataDirectory,
  checkHttpPort,
  checkOsAccount,
  checkPostgresBinaries,
  checkPsql,
  checkRouterPort,
} from '../doctor/postgresql.ts';
import { checkProductionReadiness } from '../doctor/production.ts';
import { gatherProductionFacts } from '../doctor/production-facts.ts';
import { writeReport } from '../doctor/report.ts';

const CHECKS: readonly DoctorCheck[] = [
  checkNodeVersion,
  checkLibc,
  checkOsAccount,
  checkPostgresBinaries,
  checkDataDirectory,
  checkRouterPort,
  checkHttpPort,
  checkDiskSpace,
  checkKeptData,
  checkMemory,
  checkSharedMemory,
  checkOpenFileLimit,
  checkClockNotSetBack,
  checkPsql,
  checkArchiveIsWritable,
];

/**
 * Exits with 1 if any check found a problem that would prevent a cluster from running, or from being fit for
 * production.
 */
export async function run(
  context: CommandContext,
  options: CommonCliOptions & { readonly production?: boolean; readonly report?: string | true },
): Promise<ExitCode> {
  if (options.report !== undefined)
    return await writeReport(context, options, options.report === true ? undefined : options.report);
  const results: DoctorResult[] = [];
  const checks = options.production
    ? checkProductionReadiness(await gatherProductionFacts(context, options))
    : checkMachine(context, options);
  for await (const result of checks) {
    results.push(result);
    if (!options.json)
      context.terminal.out(rewriteCommandHints(context.invocation, formatResult(result, context.terminal)));
  }
  if (options.json) context.terminal.out(`${JSON.stringify({ checks: results }, null, 2)}\n`);
  return results.some(({ result }) => result === 'fail') ? EXIT_CODES.error : EXIT_CODES.ok;
}

async function* checkMachine(context: CommandContext, options: CommonCliOptions): AsyncGenerator<DoctorResult> {
  const loadedSettings = await loadCommandSettings(context, 'doctor', options.data);
  const doctorContext = { loadedSettings, cluster: await findLocalCluster(context, options, 'doctor') };
  for (const check of CHECKS) yield await check(doctorContext);
  if (doctorContext.cluster.runtime) yield await checkOutputPlugins(context, options);
}

function formatResult({ name, result, message, action }: DoctorResult, { outColors }: Terminal): string {
  const label = { ok: outColors.green('ok  '), warn: outColors.yellow('warn'), fail: outColors.red('FAIL') }[result];
  return `${label}  ${name.padEnd(14)} ${message}\n${action === null ? '' : `      ${' '.repeat(14)} ${outColors.dim(`-> ${action}`)}\n`}`;
}
