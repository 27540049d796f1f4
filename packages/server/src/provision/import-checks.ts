// Checks a running external server (the "source") before `up --from postgresql://…` copies it, and chooses between a
// physical and a logical copy.

import { formatSourceAddress, PostgresError, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import {
  blockingResult,
  type CheckResult,
  compareServerWithInstallation,
  type ServerComparisonInputs,
} from '@understudy/core/import';
import type { Endpoint } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import {
  assertCanTakeBaseBackup,
  type ExternalServerInfo,
  findLogicalCopyObstacles,
  findPgDumpDirectory,
  findPhysicalCopyObstacles,
  inspectExternalServer,
  inspectServerAndInstallation,
  type ServerInspection,
  type ServerInspectionOptions,
} from '@understudy/postgres/external';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { UnfitInstallationError } from './binaries.ts';
import { type ImportAccessOptions, ImportedRules } from './import-access-rules.ts';

/** How often progress is reported during a long step, so that the waiting command sees activity. */
const PROGRESS_INTERVAL_MS = 10_000;

/** The server that a new cluster is copied from. */
export interface ImportSource extends ExternalServerInfo {
  readonly endpoint: Endpoint;
  /** The address for messages, such as `127.0.0.1:5432`. */
  readonly displayAddress: string;
}

export interface ImportPlan {
  readonly inspection: ServerInspection;
  /** The differences that the copy will have. None of these has level `stop`. */
  readonly findings: readonly CheckResult[];
  /** Null for a physical copy. `reason` explains why a physical copy is not possible. */
  readonly logicalCopy: { readonly reason: string; readonly pgDumpDirectory: string } | null;
}

/** Reads what is needed to choose the binaries. Throws `server-uncopyable`. */
export async function inspectImportSource(endpoint: Endpoint): Promise<ImportSource> {
  const displayAddress = formatSourceAddress(endpoint);
  return {
    ...(await withImportErrors(displayAddress, () => inspectExternalServer(endpoint))),
    endpoint,
    displayAddress,
  };
}

const WILDCARD_STANDBY_OBSTACLE = blockingResult(
  'Its synchronous_standby_names has a *, so the copy would acknowledge commits in place of a real standby.',
  'Name the standbys there.',
);

const isObstacle = ({ level }: CheckResult): boolean => level === 'stop';

/** What the operator has chosen for an import. */
export interface ImportChoices {
  /** True if the copy replicates from its source until `understudy cluster finish-import`. */
  readonly followsSource: boolean;
  /** True if a logical copy may run the functions of ordinary roles as the superuser. */
  readonly trustsOwners?: boolean | undefined;
  readonly access: ImportAccessOptions;
}

interface ImportPlanOptions extends ImportChoices {
  /** True if a physical copy continues. It has its slot already, and its server may still use a WAL sender. */
  readonly resumesCopy?: boolean;
  readonly progress: ProgressListener;
  readonly signal?: AbortSignal;
}

/**
 * Chooses a physical copy if the role may take one and this installation reads the source's files correctly, and a
 * logical copy otherwise. Changes nothing. Throws `server-uncopyable` with all obstacles if neither would give the
 * same database and access rules, and `bad-access-rules`.
 */
export async function planImport(
  server: ImportSource,
  { provider, account }: Pick<ServerSpec, 'provider' | 'account'>,
  operatorSettings: PostgresSettings,
  { followsSource, trustsOwners, access, resumesCopy, progress, signal }: ImportPlanOptions,
): Promise<ImportPlan> {
  const { endpoint, major, displayAddress } = server;
  const versionMismatchText = `it is PostgreSQL ${major}, and the programs here are PostgreSQL ${provider.version.major}`;
  if (major > provider.version.major)
    throw new UnderstudyError('server-uncopyable', {
      server: displayAddress,
      why: `${versionMismatchText}. Leave out --postgres, or name the programs with --bin-dir`,
    });
  const rules = new ImportedRules(server, access);
  await withImportErrors(displayAddress, () => rules.refresh());
  const accessObstacles = rules.findObstacles();
  const baseBackupError =
    major < provider.version.major
      ? versionMismatchText
      : await assertCanTakeBaseBackup(endpoint, followsSource).then(
          () => null,
          (error: Error) => error.message,
        );
  const options = { provider, account, operatorSettings, usesFiles: baseBackupError === null, signal };
  const inspection = await withImportErrors(displayAddress, () => inspectWithProgress(endpoint, options, progress));
  const compare = (method: ServerComparisonInputs['method']): readonly CheckResult[] =>
    compareServerWithInstallation({ ...inspection, method });
  const [physical, logical] = [compare('physical-copy'), compare('logical-copy')];
  const physicalCopyError = baseBackupError ?? describeObstacles(physical);
  // If neither method suits this installation, the advice aims at the physical copy, which the role may take.
  const isPhysical = physicalCopyError === null || (baseBackupError === null && logical.some(isObstacle));
  const findings = isPhysical ? physical : logical;
  const obstacles = [
    ...findings.filter(isObstacle),
    ...accessObstacles,
    ...(followsSource && server.hasWildcardSynchronousStandby ? [WILDCARD_STANDBY_OBSTACLE] : []),
    ...(resumesCopy
      ? []
      : await withImportErrors(displayAddress, () =>
          isPhysical
            ? findPhysicalCopyObstacles(endpoint, followsSource)
            : findLogicalCopyObstacles(endpoint, { followsSource, trustsOwners, targetMajor: provider.version.major }),
        )),
  ];
  let logicalCopy: ImportPlan['logicalCopy'] = null;
  if (!isPhysical)
    try {
      logicalCopy = { reason: physicalCopyError, pgDumpDirectory: await findPgDumpDirectory(major, provider, account) };
    } catch (error) {
      obstacles.push({ level: 'stop', message: `Programs are missing: ${(error as Error).message}.`, action: null });
    }
  if (obstacles.length === 0) return { inspection, findings, logicalCopy };
  const introduction = isPhysical ? '' : `its files cannot be used (${physicalCopyError}), and for a logical copy, `;
  const list = obstacles.map(obstacle => `\n  - ${formatFinding(obstacle)}`).join('.');
  const values = { server: displayAddress, why: `${introduction}this must be changed first:${list}` };
  // Every installation takes its libc locales from the operating system.
  const mayOtherInstallationFit = findings.some(isObstacle) && inspection.installation.missingLibcLocales.length === 0;
  throw new (mayOtherInstallationFit ? UnfitInstallationError : UnderstudyError)('server-uncopyable', values);
}

/**
 * Checks that this installation reads a server's files correctly, for a standby cluster or a major upgrade. Returns
 * warnings. Throws the result of `refuse` if it does not, and connection errors.
 */
export async function requireCompatibleInstallation(
  endpoint: Endpoint,
  {
    method,
    ...options
  }: Omit<ServerInspectionOptions, 'usesFiles'> & { readonly method: 'standby-cluster' | 'major-upgrade' },
  progress: ProgressListener,
  refuse: (why: string) => Error,
): Promise<readonly string[]> {
  const inspection = await inspectWithProgress(endpoint, { ...options, usesFiles: true }, progress);
  const findings = compareServerWithInstallation({ ...inspection, method });
  const obstacles = describeObstacles(findings);
  if (obstacles !== null) throw refuse(obstacles);
  return findings.map(formatFinding);
}

async function inspectWithProgress(
  endpoint: Endpoint,
  options: ServerInspectionOptions,
  progress: ProgressListener,
): Promise<ServerInspection> {
  const report = (state: 'begin' | 'progress' | 'done' | 'failed'): void =>
    progress({ kind: 'step', step: 'restore', state, message: `checking ${formatSourceAddress(endpoint)}` });
  report('begin');
  const progressTimer = setInterval(() => report('progress'), PROGRESS_INTERVAL_MS);
  try {
    const inspection = await inspectServerAndInstallation(endpoint, options);
    report('done');
    return inspection;
  } catch (error) {
    report('failed');
    throw error;
  } finally {
    clearInterval(progressTimer);
  }
}

/** Formats a finding as sentences without the final period. */
export function formatFinding({ level, message, action }: CheckResult): string {
  const text = action === null ? message : `${message} ${action}`;
  return `${level === 'warn' ? 'Warning: ' : ''}${text.replace(/\.$/, '')}`;
}

export function describeObstacles(findings: readonly CheckResult[]): string | null {
  const obstacles = findings.filter(isObstacle);
  return obstacles.length === 0 ? null : obstacles.map(formatFinding).join('. ');
}

/** Converts a PostgresError of `work` into `server-uncopyable`. */
export async function withImportErrors<T>(server: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (!(error instanceof PostgresError)) throw error;
    const detail = error.detail ? ` (${error.detail.trim().split('\n').slice(-3).join('; ')})` : '';
    throw new UnderstudyError('server-uncopyable', { server, why: `${error.message}${detail}` }, { cause: error });
  }
}
