// `understudy cluster upgrade`: a rolling restart for a minor version, or a step of a major upgrade. The machines carry
// out such a step (node/major-upgrade.ts), so it goes on if this command is interrupted.

import { resolve } from 'node:path';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { isCancellable } from '@understudy/core/failover';
import { pollUntil, sleep } from '@understudy/os';
import type { MajorUpgradeStatus, MemberStatus, StatusDocument } from '../../../api/types.ts';
import { findLastingFailure } from '../../../status/lasting-failure.ts';
import { StallTimeout } from '../../../supervisor/stall-timeout.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { buildUpgradeOperation } from '../../client/operations.ts';
import { type OperationCliOptions, printPlan, runOperation } from '../../client/run-operation.ts';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext } from '../../context/command-context.ts';

export interface UpgradeCommandOptions extends OperationCliOptions {
  readonly postgres?: string;
  readonly provider?: string;
  readonly binDir?: string;
  readonly allowDowngrade?: boolean;
  readonly confirm?: boolean;
  readonly rollback?: boolean;
}

const POLL_MS = 250;
const REQUEST_TIMEOUT_MS = 30_000;
const EFFECTS = {
  'major-upgrade': 'pauses all clients',
  'confirm-upgrade': 'deletes the data of the previous version',
  'rollback-upgrade': 'undoes what was committed since the upgrade',
};
const PROGRESS: Partial<Record<MajorUpgradeStatus['step'], string>> = {
  check: 'Checking and rehearsing…',
  convert: 'Converting the data. Clients wait…',
  upgraded: 'Starting the new version, gathering statistics and copying the replicas…',
  'rolled-back': 'Starting the old version…',
};

const badOption = (option: string, why: string): UnderstudyError =>
  new UnderstudyError('bad-option', { option, why, command: 'cluster upgrade' });

export async function run(context: CommandContext, options: UpgradeCommandOptions): Promise<ExitCode> {
  const { postgres, confirm, rollback, provider, binDir, dryRun: isDryRun = false } = options;
  const modes = [postgres, confirm, rollback].filter(value => value !== undefined).length;
  if (modes > 1) throw badOption('--postgres', 'use only one of --postgres, --confirm and --rollback');
  if (postgres === undefined && (provider ?? binDir) !== undefined)
    throw badOption('--postgres', 'it is needed with --provider and --bin-dir');
  if (modes === 0) return await runOperation(context, options, buildUpgradeOperation(options));
  if (postgres !== undefined && !/^1[5-9]$/.test(postgres))
    throw badOption('--postgres', 'it must be a major version from 15 to 19');
  if (provider !== undefined && !['auto', 'system', 'conda'].includes(provider))
    throw badOption('--provider', 'it must be auto, system or conda; the npm build has no pg_upgrade');

  const kind = postgres ? 'major-upgrade' : confirm ? 'confirm-upgrade' : 'rollback-upgrade';
  const print = (text: string): void => (options.json ? undefined : context.terminal.err(`${text}\n`));
  const client = await connectToApi(context, options, 'cluster upgrade');
  const plan = await client.plan({ kind, major: postgres });
  if (isDryRun && (plan.refusal || !postgres)) return printPlan(context, options, plan);
  if (plan.refusal) throw new UnderstudyError(plan.refusal.code, plan.refusal.details);
  if (!isDryRun) for (const step of plan.steps) print(step);
  const shownWarnings = new Set<string>();
  const warn = (warning: string): void => {
    // The warnings contain names that any role can choose.
    if (postgres && !shownWarnings.has(warning)) context.terminal.err(`${warning.replace(/\p{Cc}/gu, ' ')}\n`);
    shownWarnings.add(warning);
  };
  const perform = async (onlyChecks: boolean): Promise<MajorUpgradeStatus> => {
    const body = {
      to: Number(postgres),
      provider,
      binDir: binDir && resolve(context.cwd, binDir),
      isDryRun: onlyChecks,
    };
    await client.performOperation('POST', `/${kind}`, postgres ? body : {}, REQUEST_TIMEOUT_MS);
    return await awaitOutcome(client, print, warn);
  };
  if (!isDryRun && !options.yes) {
    const what = '`understudy cluster upgrade`';
    if (options.json || context.confirm === null)
      throw new UnderstudyError('needs-yes', { what, effect: EFFECTS[kind], path: client.url });
    const current = (await client.status()).majorUpgrade?.step;
    // The operator decides with the warnings in view.
    const check = postgres && !isCancellable(current) && current !== 'upgraded' ? await perform(true) : null;
    if (check?.failure) throw new UnderstudyError('upgrade-refused', { why: check.failure.why });
    if (!(await context.confirm('Continue?'))) throw new UnderstudyError('not-confirmed', { what });
  }
  const { step, from, to, failure } = await perform(isDryRun);
  const isUpgraded = step === 'upgraded' || step === 'confirmed';
  if (isDryRun && !failure) return printPlan(context, options, plan);
  if (isUpgraded === (rollback ?? false))
    throw new UnderstudyError(failure?.step === 'check' ? 'upgrade-refused' : 'upgrade-failed', {
      why: failure?.why ?? 'an operator has undone it',
    });
  if (step === 'upgraded')
    print('Finish with --confirm, or go back with --rollback, which loses every write since the upgrade.');
  const message = `The cluster runs PostgreSQL ${isUpgraded ? to : from}${confirm ? ', and the old data is deleted' : ''}.`;
  context.terminal.out(`${options.json ? JSON.stringify({ message }) : message}\n`);
  return EXIT_CODES.ok;
}

/** Waits until the cluster runs one version on all members that respond. Throws `upgrade-unfinished`. */
async function awaitOutcome(
  client: ApiClient,
  print: (text: string) => void,
  warn: (warning: string) => void,
): Promise<MajorUpgradeStatus> {
  const giveUp = (why: string): never => {
    throw new UnderstudyError('upgrade-unfinished', { why: why.replace(/\.$/, '') });
  };
  let stallTimeout = new StallTimeout(performance.now());
  for (let shown = ''; ; await sleep(POLL_MS)) {
    // A supervisor that was killed is restarted, and continues the step.
    const retries = { timeoutMs: REQUEST_TIMEOUT_MS, intervalMs: POLL_MS };
    const status =
      (await pollUntil(() => client.status().catch(() => null), retries)) ?? giveUp(`${client.url} does not answer`);
    const upgrade = status.majorUpgrade!;
    const { step, pending, failure } = upgrade;
    for (const warning of upgrade.warnings) warn(warning);
    if (step !== shown && PROGRESS[step]) print(PROGRESS[step]);
    shown = step;
    // The machines limit these steps themselves.
    const isLimited = isCancellable(step) || step === 'roll-back';
    if (!isLimited && status.ready && pending.length === 0) return upgrade;
    // A standby cluster is not ready before its new copy.
    if (status.standby && step === 'cancelled' && pending.length === 0) return upgrade;
    if (isLimited || (status.ready && !failure)) stallTimeout = new StallTimeout(performance.now());
    // A cluster that went back has often done so because it lost a machine.
    else if (step !== 'upgraded' && status.verdict !== 'no-primary' && isOnlyWaitingForLostMembers(status, upgrade))
      return upgrade;
    else if (stallTimeout.hasStalled(status, performance.now()))
      return failure && failure.step !== step
        ? upgrade
        : giveUp(failure?.why ?? findLastingFailure(status) ?? status.summary);
  }
}

function isOnlyWaitingForLostMembers({ members }: StatusDocument, { pending, step }: MajorUpgradeStatus): boolean {
  const isAsExpected = ({ id, state }: MemberStatus) => state === (pending.includes(id) ? 'unreachable' : 'running');
  return step !== 'confirmed' && pending.length > 0 && members.every(isAsExpected);
}
