// Repeats the inspection with which an import began (`planImport`) in each dry run and at the cutover, because the
// source server changes while its copy follows. The result is compared with the installation of every member.

import { formatIsoTime, PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import {
  type CheckResult,
  compareServerWithInstallation,
  formatNameList,
  type InstallationNeeds,
  type InstallationSupport,
  listInstallationNeeds,
  type ServerContents,
  selectSettingsOfCopy,
  withKnownDatabases,
} from '@understudy/core/import';
import type { Endpoint } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import { describeRefusedLogin } from '@understudy/postgres/datadir';
import {
  findLoginRefusal,
  inspectServerContents,
  listUnreadableUnloggedData,
  probeInstallation,
  readConfigLoadTime,
  readServerWideSettings,
} from '@understudy/postgres/external';
import type { ImportCutoverRequest } from '../cluster-dir/import-cutover-file.ts';
import { describeObstacles, formatFinding, type ImportPlan, type ImportSource } from './import-checks.ts';

/** Resolves to the answers of the cluster's other members, by name. Rejects unless all of them answer. */
export type ProbeOtherMembers = (needs: InstallationNeeds) => Promise<ReadonlyMap<string, InstallationSupport>>;

interface SourceInspectorOptions {
  readonly spec: ServerSpec;
  readonly server: ImportSource;
  readonly plan: ImportPlan;
  readonly probeOtherMembers: ProbeOtherMembers | undefined;
  /** Reports a sentence without the final period. */
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

/** The answers of all installations. `needs` is the question, as JSON. */
interface Probe {
  readonly needs: string;
  readonly own: InstallationSupport;
  readonly others: ReadonlyMap<string, InstallationSupport>;
}

/** The facts that a later process needs if the source no longer answers. */
export interface SourceKnowledge {
  readonly source: ServerContents;
  readonly seenAtMs: Readonly<Record<'databases' | 'settings' | 'values', number>>;
}

/** Owns what an import knows about its source's contents and settings. */
export class SourceInspector {
  readonly #options: SourceInspectorOptions;
  readonly #endpoint: Endpoint;
  #source: ServerContents;
  #configLoadTime: string | null | undefined;
  /** When the databases, the settings and the compression of values were last seen (Unix milliseconds). */
  readonly #seenAtMs = { databases: Date.now(), settings: Date.now(), values: Date.now() };
  #lastProbe: Promise<Probe | null> = Promise.resolve(null);

  constructor(options: SourceInspectorOptions, saved?: SourceKnowledge) {
    this.#options = options;
    this.#endpoint = { ...options.server.endpoint, protocol: 'sql' };
    this.#source = saved?.source ?? options.plan.inspection.source;
    Object.assign(this.#seenAtMs, saved?.seenAtMs);
  }

  get knowledge(): SourceKnowledge {
    return { source: this.#source, seenAtMs: this.#seenAtMs };
  }

  readonly getInheritedSettings = (): PostgresSettings => selectSettingsOfCopy(this.#source.settings);

  /** True if the role could not see everything on the source, so that {@link checkPhysicalCopy} is needed. */
  get isPartlyUnchecked(): boolean {
    return !this.#source.isSuperuser || this.#source.databases.some(({ connectionError }) => connectionError !== null);
  }

  /** Inspects what the source hides in its physical copy, as a superuser. Throws `clone-unverified`. */
  readonly checkPhysicalCopy = async (copy: Endpoint): Promise<void> => {
    const { spec, plan, onNote } = this.#options;
    const seen = await inspectServerContents(copy, { searchesForLz4: false });
    const before = JSON.stringify(this.#listNeeds());
    this.#source = { ...withKnownDatabases(this.#source, seen), md5Roles: seen.md5Roles };
    const isUnchanged = JSON.stringify(this.#listNeeds()) === before;
    const findings = this.#compare(
      isUnchanged ? plan.inspection.installation : await probeInstallation(spec, this.#listNeeds()),
    );
    const obstacles = describeObstacles(findings);
    if (obstacles !== null) throw new PostgresError('clone-unverified', obstacles);
    for (const finding of excluding(plan.findings, findings)) onNote(formatFinding(finding));
  };

  /** Asks the installations in the background, so that a cutover without a dry run need not wait for that. */
  prepareForCutover(): void {
    this.#lastProbe = this.#probe().catch(() => null);
  }

  /** Call this regularly, because the source may be stopped before the cutover. Throws connection errors. */
  async followSettings(): Promise<void> {
    const loadTime = await readConfigLoadTime(this.#endpoint);
    if (loadTime !== this.#configLoadTime) {
      const settings = await readServerWideSettings(this.#endpoint);
      this.#source = { ...this.#source, settings };
    }
    this.#configLoadTime = loadTime;
    this.#seenAtMs.settings = Date.now();
  }

  /**
   * Reports what differs and what could not be checked. Returns the reason to refuse the request, which continues a
   * sentence that begins with the source's name, or null. Throws if the inspection or a member fails.
   */
  async check({ command, isDryRun }: ImportCutoverRequest): Promise<string | null> {
    const { plan, onNote } = this.#options;
    const isForced = command === 'force-switch';
    const refusal = await findLoginRefusal(this.#endpoint).catch((error: Error) => error);
    if (typeof refusal === 'string' && !isForced) return describeRefusedLogin(refusal);
    if (refusal === null) await this.#inspect(isDryRun);
    else
      onNote(
        `Warning: the old server cannot be inspected. Its settings were last seen at ${formatIsoTime(this.#seenAtMs.settings)}, and what its databases need at ${formatIsoTime(this.#seenAtMs.databases)}`,
      );
    let probe = isDryRun ? null : await this.#lastProbe;
    if (probe?.needs !== JSON.stringify(this.#listNeeds()) || describeObstacles(this.#compareAll(probe)) !== null) {
      await this.#lastProbe;
      probe = await this.#probe();
      this.#lastProbe = Promise.resolve(probe);
    }
    const findings = this.#compareAll(probe);
    const obstacles = describeObstacles(findings);
    if (obstacles !== null && !isForced) return `cannot be taken over yet. ${obstacles}`;
    const knownNotes = plan.findings.filter(({ level }) => level === 'note');
    for (const finding of excluding(knownNotes, findings)) onNote(formatFinding(finding));
    if (!isDryRun && this.#mustSearchForLz4)
      onNote(
        `Only a dry run searches the tables for values in lz4, which the installation here cannot read. The last search was at ${formatIsoTime(this.#seenAtMs.values)}`,
      );
    const [first, now] = [selectSettingsOfCopy(plan.inspection.source.settings), this.getInheritedSettings()];
    const changed = Object.keys({ ...first, ...now }).filter(
      name => first[name] !== now[name] && !(name in plan.inspection.operatorSettings),
    );
    if (changed.length > 0)
      onNote(
        `These settings have changed since the copy began, and the cluster gets their new values: ${changed.join(', ')}`,
      );
    return null;
  }

  get #mustSearchForLz4(): boolean {
    const { logicalCopy, inspection } = this.#options.plan;
    return logicalCopy === null && !inspection.installation.hasLz4 && this.#source.hasLz4 === true;
  }

  /** Reading whole tables would prolong the pause of a cutover. */
  async #inspect(isDryRun: boolean): Promise<void> {
    const { server, plan, onNote, signal } = this.#options;
    const atMs = Date.now();
    const searchesForLz4 = isDryRun && this.#mustSearchForLz4;
    const source = await inspectServerContents(server.endpoint, { searchesForLz4, signal });
    this.#source = withKnownDatabases(source, this.#source);
    Object.assign(this.#seenAtMs, { databases: atMs, settings: atMs }, searchesForLz4 && { values: atMs });
    const unreadable = isDryRun && plan.logicalCopy === null ? await listUnreadableUnloggedData(server.endpoint) : [];
    if (unreadable.length > 0)
      onNote(`Warning: the role cannot read this unlogged data, so it will be EMPTY: ${formatNameList(unreadable)}`);
  }

  #listNeeds(): InstallationNeeds {
    return listInstallationNeeds(this.#source, this.#options.plan.inspection.operatorSettings);
  }

  async #probe(): Promise<Probe> {
    const { spec, probeOtherMembers } = this.#options;
    const needs = this.#listNeeds();
    const [own, others = new Map()] = await Promise.all([probeInstallation(spec, needs), probeOtherMembers?.(needs)]);
    return { needs: JSON.stringify(needs), own, others };
  }

  #compare(installation: InstallationSupport): readonly CheckResult[] {
    const { inspection, logicalCopy } = this.#options.plan;
    const { operatorSettings } = inspection;
    const method = logicalCopy === null ? 'physical-copy' : 'logical-copy';
    return compareServerWithInstallation({ source: this.#source, installation, operatorSettings, method });
  }

  #compareAll({ own, others }: Probe): readonly CheckResult[] {
    const findings = this.#compare(own);
    return [
      ...findings,
      ...[...others].flatMap(([name, installation]) =>
        excluding(findings, this.#compare(installation)).map(each => ({
          ...each,
          message: `On the member ${name}: ${each.message}`,
        })),
      ),
    ];
  }
}

const excluding = (known: readonly CheckResult[], findings: readonly CheckResult[]): readonly CheckResult[] =>
  findings.filter(({ message }) => !known.some(each => each.message === message));
