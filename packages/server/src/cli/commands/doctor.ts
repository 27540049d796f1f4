// `understudy doctor`: runs the checks that decide whether this machine can run a cluster, and prints their results.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { loadSettings } from '../../settings/load.ts';
import { findLocalCluster } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import type { Terminal } from '../context/terminal.ts';
import { checkArchiveIsWritable } from '../doctor/archive.ts';
import type { DoctorCheck, DoctorResult } from '../doctor/check.ts';
import {
  checkClockNotSetBack,
  checkDiskSpace,
  checkLibc,
  checkMemory,
  checkNodeVersion,
  checkOpenFileLimit,
  checkSharedMemory,
} from '../doctor/machine.ts';
import {
  checkDataDirectory,
  checkHttpPort,
  checkOsAccount,
  checkPostgresBinaries,
  checkPsql,
  checkRouterPort,
} from '../doctor/postgresql.ts';

const CHECKS: readonly DoctorCheck[] = [
  checkNodeVersion,
  checkLibc,
  checkOsAccount,
  checkPostgresBinaries,
  checkDataDirectory,
  checkRouterPort,
  checkHttpPort,
  checkDiskSpace,
  checkMemory,
  checkSharedMemory,
  checkOpenFileLimit,
  checkClockNotSetBack,
  checkPsql,
  checkArchiveIsWritable,
];

/** Exits with 1 if any check found a problem that would prevent a cluster from running. */
export async function run(context: CommandContext, options: CommonCliOptions): Promise<ExitCode> {
  const loadedSettings = loadSettings({
    flags: { data: options.data },
    env: context.env,
    cwd: context.cwd,
    command: 'doctor',
    configPath: null,
  });
  const doctorContext = { loadedSettings, cluster: await findLocalCluster(context, options, 'doctor') };
  const results: DoctorResult[] = [];
  for (const check of CHECKS) {
    const checkResult = await check(doctorContext);
    results.push(checkResult);
    if (!options.json) context.terminal.out(formatResult(checkResult, context.terminal));
  }
  if (options.json) context.terminal.out(`${JSON.stringify({ checks: results }, null, 2)}\n`);
  return results.some(({ result }) => result === 'fail') ? EXIT_CODES.error : EXIT_CODES.ok;
}

function formatResult({ name, result, message, action }: DoctorResult, { outColors }: Terminal): string {
  const label = { ok: outColors.green('ok  '), warn: outColors.yellow('warn'), fail: outColors.red('FAIL') }[result];
  return `${label}  ${name.padEnd(14)} ${message}\n${action === null ? '' : `      ${' '.repeat(14)} ${outColors.dim(`-> ${action}`)}\n`}`;
}
