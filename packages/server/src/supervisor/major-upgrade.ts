// Carries out one machine's part of each step of a major upgrade (core/src/cluster/major-upgrade.ts). The supervisor
// does this work, because it replaces the agents' programs and data. A restarted supervisor repeats the current step.

import { join } from 'node:path';
import {
  type ClusterState,
  type MajorUpgrade,
  type MemberId,
  type PostgresSettings,
  toFailoverConfig,
} from '@understudy/core/cluster';
import {
  answerRollbackCheck,
  clearUpgradeFailure,
  commitNewCopy,
  commitRollback,
  commitUpgrade,
  completeUpgradeStep,
  declineRollback,
  failUpgradeStep,
  hasUpgrade,
  isCancellable,
  judgeTakeover,
  listFallbackCandidates,
  superviseUpgrade,
  type UpgradingState,
} from '@understudy/core/failover';
import { findOperationRequiringDrain } from '@understudy/core/routing';
import { isAccessible, monotonicMs, pollUntil, SerialQueue, sleep, writeFileAtomically } from '@understudy/os';
import { rename } from '@understudy/os/fs';
import { type Endpoint, superuserLoginWithFallbacks } from '@understudy/postgres/client';
import { analyzeUpgradedData, convertDataDirectory } from '@understudy/postgres/datadir';
import { readUndumpedState } from '@understudy/postgres/external';
import { readControlFile } from '@understudy/postgres/formats';
import type { PostgresProvider } from '@understudy/postgres/install';
import type { StoreWithCurrentState } from '@understudy/store';
import type { StatusDocument } from '../api/types.ts';
import { type ClusterPaths, memberDirectory, upgradePaths } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import type { PostgresInstallation } from '../provision/binaries.ts';
import {
  findFormerInstallation,
  findInstallationWithTools,
  recordInstallation,
} from '../provision/upgrade/binaries.ts';
import {
  type CheckedUpgrade,
  checkUpgrade,
  queryRows,
  requireAcceptedSettings,
  requireNothingLeftBehind,
} from '../provision/upgrade/check.ts';
import {
  discardConvertedData,
  removeLinkedData,
  removeOldData,
  setAsideForNewCopy,
  switchToNewData,
  switchToOldData,
  type UpgradedMember,
} from '../provision/upgrade/directories.ts';
import { checkNewCopy } from '../provision/upgrade/new-copy.ts';
import { checkRollback } from '../provision/upgrade/rollback-check.ts';
import type { SourcedSettings } from '../settings/load.ts';
import type { TlsFiles } from '../settings/service.ts';
import type { AlarmSetter } from '../status/alarms.ts';
import type { ClusterView } from '../status/cluster-view.ts';
import type { EventLog } from '../status/event-log.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import { discardSpares, spawnSpares } from './processes/spawn-program.ts';

const POLL_MS = 20;
const STORE_RETRY_MS = 200;
const STEP_RETRY_MS = 5000;
/** How long the archiver, or a replica that is to keep the old data, may take to catch up. */
const CATCH_UP_TIMEOUT_MS = 30_000;

export interface UpgradeMachine extends PostgresInstallation, SourcedSettings {
  readonly paths: ClusterPaths;
  readonly store: StoreWithCurrentState;
  readonly events: EventLog;
  readonly secrets: () => ClusterSecrets;
  /** The certificate for connections to other machines, if those are encrypted. */
  readonly machineTls: TlsFiles | null;
  /** The one member that runs on this machine, or null if all do. */
  readonly localMember: MemberId | null;
}

export interface UpgradeControls {
  readonly view: ClusterView;
  readonly status: () => StatusDocument;
  readonly setAlarm: AlarmSetter;
  readonly operatorSettings: () => PostgresSettings;
  /** Stops the member's agent and server. */
  readonly stopMember: (id: MemberId) => Promise<void>;
  /** Starts the agents that `holds` no longer names. */
  readonly startMembers: () => void;
  readonly useProvider: (provider: PostgresProvider) => void;
}

/** One step, as this machine has seen it begin. `signal` is aborted when the next one begins. */
interface Step {
  readonly upgrade: MajorUpgrade;
  readonly primary: MemberId | undefined;
  /** The members on this machine, with the primary first, because clients wait for it. */
  readonly ids: readonly MemberId[];
  readonly signal: AbortSignal;
}

export class MajorUpgradeRunner {
  readonly #machine: UpgradeMachine;
  readonly #controls: UpgradeControls;
  readonly #steps = new SerialQueue();
  readonly #held = new Set<MemberId>();
  #current: { readonly key: string; readonly ended: AbortController } | null = null;
  #checked: CheckedUpgrade | null = null;
  #rollbackCheckKey: string | null = null;
  #drainedId: string | null = null;
  /** Outlasts `convert`, so no step owns it. It ends when the agent may start, a step fails, or the runner stops. */
  #heartbeat: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor(machine: UpgradeMachine, controls: UpgradeControls) {
    this.#machine = machine;
    this.#controls = controls;
  }

  /** True while the member's agent must not start. */
  holds(id: MemberId): boolean {
    return this.#held.has(id);
  }

  /** Must be called with each state, before agents are started for it. */
  onState({ upgrade, members, rule }: ClusterState): void {
    if (upgrade === undefined || this.#isStopped) return;
    const primary = rule?.primary;
    const local = Object.keys(members).filter(id => (this.#machine.localMember ?? id) === id);
    const key = `${upgrade.sequence} ${local}`;
    const previous = this.#current;
    if (this.#current?.key !== key) {
      previous?.ended.abort();
      this.#current = { key, ended: new AbortController() };
    }
    const ids = local.toSorted((a, b) => Number(b === primary) - Number(a === primary));
    const step = { upgrade, primary, ids, signal: this.#current.ended.signal };
    void this.#answerRollbackCheck(step, key);
    if (this.#current === previous) return;
    for (const id of ids)
      if (!isCancellable(upgrade.step) || (upgrade.step === 'convert' && id === primary)) this.#held.add(id);
    if (isCancellable(upgrade.step) || upgrade.step === 'roll-back') void this.#supervise(step);
    void this.#steps.run(() => this.#runUntilDone(step));
  }

  onDrained(operationId: string): void {
    this.#drainedId = operationId;
  }

  /** Interrupts the current step. The other machines, or the next start, cancel an unfinished conversion. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#current?.ended.abort();
    await this.#steps.drain();
    clearInterval(this.#heartbeat);
    discardSpares();
  }

  get #state(): ClusterState {
    return this.#machine.store.current.state;
  }

  get #primaryEndpoint(): Endpoint {
    const { host, port } = this.#state.members[this.#state.rule!.primary]!;
    return { host, port, ...superuserLoginWithFallbacks(this.#machine.secrets()), tls: this.#machine.machineTls };
  }

  #member(id: MemberId): UpgradedMember {
    const { account, paths } = this.#machine;
    return { account, directory: memberDirectory(paths, id), stop: () => this.#controls.stopMember(id) };
  }

  /** Changes the state unless the step has ended, and retries for as long as it lasts. Never rejects. */
  async #update({ upgrade, signal }: Step, change: (state: UpgradingState) => UpgradingState): Promise<void> {
    const { store, events } = this.#machine;
    while (!signal.aborted) {
      const { revision, state } = store.current;
      if (!hasUpgrade(state) || state.upgrade.sequence !== upgrade.sequence) return;
      const next = change(state);
      if (next === state) return;
      const result = await store.compareAndSwap(revision, next).catch(() => sleep(STORE_RETRY_MS, signal));
      if (result?.kind !== 'done') continue;
      const { to, step, failure } = next.upgrade;
      const message = `The upgrade to PostgreSQL ${to} has reached the step "${step}"${failure ? `: ${failure.why}` : ''}.`;
      if (step !== upgrade.step) events.append(createUnsavedEvent('decision', null, message));
      return;
    }
  }

  async #supervise(step: Step): Promise<void> {
    const failover = toFailoverConfig(this.#machine.settings.failover);
    const beganAtMs = monotonicMs();
    const seenAtMs = new Map<MemberId, number>();
    while (!step.signal.aborted) {
      await sleep(failover.heartbeatMs, step.signal);
      await this.#update(step, state => {
        const nowMs = monotonicMs();
        for (const id of [...step.ids, ...this.#controls.view.recentReports().keys()]) seenAtMs.set(id, nowMs);
        const isSilent = (id: MemberId) => nowMs - (seenAtMs.get(id) ?? beganAtMs) > failover.replicaTimeoutMs;
        return superviseUpgrade(state, Object.keys(state.members).filter(isSilent), nowMs - beganAtMs, failover);
      });
    }
  }

  async #runUntilDone(step: Step): Promise<void> {
    const member = this.#machine.localMember ?? step.primary ?? '';
    for (; !step.signal.aborted; await sleep(STEP_RETRY_MS, step.signal)) {
      try {
        await this.#run(step);
        break;
      } catch (error) {
        clearInterval(this.#heartbeat);
        const why = this.#describe(error);
        if (isCancellable(step.upgrade.step)) return await this.#update(step, state => failUpgradeStep(state, why));
        if (!step.signal.aborted) this.#controls.setAlarm('upgrade-stalled', member, { step: step.upgrade.step, why });
        if (step.upgrade.step !== 'roll-back') await this.#update(step, state => failUpgradeStep(state, why));
      }
    }
    if (!this.#isStopped) this.#controls.setAlarm('upgrade-stalled', member, null);
  }

  #describe(error: unknown): string {
    const { message, detail } = error as Error & { detail?: string };
    const { localMember } = this.#machine;
    return `${localMember ? `on ${localMember}, ` : ''}${message}${detail ? `: ${detail}` : ''}`.replace(/\.$/, '');
  }

  async #run(step: Step): Promise<void> {
    const { upgrade, ids, primary } = step;
    let warnings: readonly string[] = [];
    switch (upgrade.step) {
      case 'check':
        warnings = upgrade.sourceSystemId
          ? await checkNewCopy(
              { ...this.#machine, state: { ...this.#state, upgrade }, ids },
              this.#controls.operatorSettings(),
              step.signal,
            )
          : await this.#check(step);
        break;
      case 'drain':
      case 'convert': {
        if (ids[0] !== primary) return;
        if (upgrade.sourceSystemId) return await this.#update(step, state => commitNewCopy(state, Date.now()));
        const conversion = this.#checked?.conversion;
        if (!conversion) throw new Error('Understudy was restarted');
        return await (upgrade.step === 'drain' ? this.#drain(step) : this.#convert(step, conversion));
      }
      case 'upgraded':
        await this.#resume(step, upgrade.to, member => switchToNewData(member, upgrade));
        for (const id of ids) await removeLinkedData(this.#member(id));
        if (primary && ids[0] === primary && !upgrade.done.includes(primary))
          warnings = await this.#finishPrimary(step, primary);
        break;
      case 'confirmed':
        await this.#resume(step, upgrade.to, member => setAsideForNewCopy(member, upgrade));
        for (const id of ids) await removeOldData(this.#member(id));
        break;
      case 'cancelled':
        await this.#resume(step, upgrade.from, discardConvertedData);
        // The replicas delay a failover until the primary has completed this step.
        if (ids[0] === primary)
          await this.#awaitOpenPrimary(step, toFailoverConfig(this.#machine.settings.failover).replicaTimeoutMs);
        break;
      case 'roll-back':
        return await this.#rollBack(step);
      case 'rolled-back':
        await this.#resume(step, upgrade.from, member => switchToOldData(member, upgrade));
        break;
      default:
        upgrade.step satisfies never;
    }
    await this.#update(step, state => completeUpgradeStep(state, ids, warnings));
  }

  async #check({ upgrade, ids, signal }: Step): Promise<readonly string[]> {
    const { paths, provider, secrets } = this.#machine;
    const { operatorSettings, status } = this.#controls;
    const [state, primary] = [{ ...this.#state, upgrade }, this.#primaryEndpoint];
    const inputs = { paths, provider, state, ids, primary, signal };
    this.#checked = await checkUpgrade({ ...inputs, credentials: secrets(), operatorSettings: operatorSettings() });
    if (this.#checked.conversion === null) return this.#checked.warnings;
    // WAL that is not archived when the old version stops is never archived.
    const isArchiving = () => !state.archive?.to || status().archive?.state === 'archiving' || null;
    if (!(await pollUntil(isArchiving, { timeoutMs: CATCH_UP_TIMEOUT_MS, intervalMs: POLL_MS, signal })))
      throw new Error('WAL is not being archived; `understudy status` says why');
    if (!upgrade.isDryRun) {
      // Clients then wait neither for the next agent to load, nor for a long shutdown checkpoint.
      spawnSpares(['agent/main']);
      await queryRows(primary, 'CHECKPOINT');
    }
    return this.#checked.warnings;
  }

  async #drain(step: Step): Promise<void> {
    const isDrained = () => this.#drainedId === findOperationRequiringDrain(this.#state)?.id || null;
    const timeoutMs = this.#machine.settings.failover.drainTimeoutMs;
    await pollUntil(isDrained, { timeoutMs, intervalMs: POLL_MS, signal: step.signal });
    // A consumer may have created its slot again since the check.
    await requireNothingLeftBehind(this.#primaryEndpoint);
    await this.#update(step, state => completeUpgradeStep(state, step.ids));
  }

  async #convert(step: Step, conversion: NonNullable<CheckedUpgrade['conversion']>): Promise<void> {
    const { signal } = step;
    const { primary, timeline } = this.#state.rule!;
    const member = this.#member(primary);
    const undumped = await readUndumpedState(this.#primaryEndpoint, signal);
    await writeFileAtomically(member.account, upgradePaths(member.directory).conversionMarker, '');
    this.#reportInPlaceOfAgent(primary);
    await member.stop();
    const { checkpointLsn, state: oldState } = await readControlFile(conversion.oldDataDirectory);
    const end = oldState === 'shut-down' ? 'shutdown' : null;
    if (judgeTakeover({ end }).kind === 'refused') throw new Error('the primary was not shut down cleanly');
    const newSystemId = await convertDataDirectory({ ...conversion, signal }, timeline + 1, undumped).catch(
      async error => {
        // The copy may have filled the disk on which the failure is to be recorded.
        await discardConvertedData(member);
        throw error;
      },
    );
    await requireAcceptedSettings(conversion.target, this.#state, this.#controls.operatorSettings());
    const findFallbacks = (): readonly MemberId[] | null => {
      const caughtUp = listFallbackCandidates(this.#state).filter(id => {
        const server = this.#controls.view.recentReports().get(id)?.server;
        const hasWal =
          server?.kind === 'replica' && server.timeline === timeline && (server.replayLsn ?? 0n) > checkpointLsn;
        return judgeTakeover({ end, lacksWal: !hasWal }).kind === 'ready';
      });
      return conversion.links ? (caughtUp.length > 0 ? caughtUp : null) : [primary];
    };
    const fallbacks = await pollUntil(findFallbacks, { timeoutMs: CATCH_UP_TIMEOUT_MS, intervalMs: POLL_MS, signal });
    if (fallbacks === null) throw new Error("no replica has replayed the primary's last WAL, as a rollback would need");
    await this.#update(step, state => commitUpgrade(state, { newSystemId, fallbacks }, Date.now()));
  }

  /** The other machines cancel the upgrade if the primary is silent. A report with an operation is never a vote. */
  #reportInPlaceOfAgent(id: MemberId): void {
    const { store, settings } = this.#machine;
    const last = this.#controls.view.reports().get(id)!;
    const busy = { server: { kind: 'starting' }, operation: { kind: 'starting' }, noProgressMs: 0 } as const;
    let { sequence } = last;
    this.#heartbeat = setInterval(() => {
      const report = { ...last, ...busy, sequence: ++sequence, openTerm: null, postmasterPid: null };
      store.publishReport(report).catch(() => undefined);
    }, toFailoverConfig(settings.failover).heartbeatMs);
  }

  /** Switches to the programs of `major`, and lets each member's agent start once `prepare` has dealt with its data. */
  async #resume(step: Step, major: number, prepare: (member: UpgradedMember) => Promise<void>): Promise<void> {
    const { paths, provider } = this.#machine;
    if (provider.version.major !== major) {
      const installation = await (major === step.upgrade.to
        ? (this.#checked?.installation ?? findInstallationWithTools(paths, step.upgrade))
        : findFormerInstallation(paths, major));
      await recordInstallation(paths, installation);
      this.#controls.useProvider(installation.provider);
    }
    for (const id of step.ids) {
      if (!step.upgrade.done.includes(id)) await prepare(this.#member(id));
      step.signal.throwIfAborted();
      clearInterval(this.#heartbeat);
      this.#held.delete(id);
      this.#controls.startMembers();
    }
    if (this.#checked) discardSpares();
    this.#checked = null;
  }

  async #awaitOpenPrimary({ signal }: Step, timeoutMs: number): Promise<void> {
    const isOpen = () => this.#controls.view.topology().primary.kind === 'open' || null;
    await pollUntil(isOpen, { timeoutMs, intervalMs: STORE_RETRY_MS, signal });
  }

  /** Gathers planner statistics once the primary serves clients. Returns warnings. */
  async #finishPrimary(step: Step, primary: MemberId): Promise<readonly string[]> {
    const { signal } = step;
    await this.#awaitOpenPrimary(step, Infinity);
    // The command gives up on a failure that lasts, and ANALYZE may be long. A failing machine reports again.
    await this.#update(step, clearUpgradeFailure);
    const { directory } = this.#member(primary);
    const script = join(directory, 'update_extensions.sql');
    const written = join(upgradePaths(directory).staging, 'update_extensions.sql');
    const warnings = await analyzeUpgradedData(this.#machine, this.#primaryEndpoint, signal).then(
      () => [],
      (error: Error) => [`Run ANALYZE in each database, because ${error.message}`],
    );
    if (!(await isAccessible(written))) return warnings;
    const location = await rename(written, script).then(
      () => script,
      () => written,
    );
    return [...warnings, `Some extensions have newer versions. ${location} on ${primary} updates them.`];
  }

  /** Runs beside the step's own work, which may be waiting for a lost primary. Never rejects. */
  async #answerRollbackCheck(step: Step, stepKey: string): Promise<void> {
    const { ids, upgrade } = step;
    if (!upgrade.rollbackCheck) return;
    const { sequence, answered } = upgrade.rollbackCheck;
    const key = `${stepKey} ${sequence}`;
    if (key === this.#rollbackCheckKey || ids.every(id => answered.includes(id))) return;
    this.#rollbackCheckKey = key;
    const answer = await checkRollback(this.#machine.paths, this.#state, ids, this.#controls.operatorSettings()).then(
      withOldData => ({ withOldData }),
      (error: unknown) => ({ withOldData: [], problem: this.#describe(error) }),
    );
    await this.#update(step, state => answerRollbackCheck(state, { sequence, answered: ids, ...answer }));
  }

  async #rollBack(step: Step): Promise<void> {
    const { ids, signal } = step;
    const leaseExpiresAtMs = monotonicMs() + 2 * this.#machine.settings.failover.leaseMs;
    for (const id of ids) await this.#controls.stopMember(id);
    await this.#update(step, state => completeUpgradeStep(state, ids));
    const member = await this.#findFallback(step).catch((error: unknown) =>
      this.#update(step, state => declineRollback(state, ids, this.#describe(error))),
    );
    for (; member && !signal.aborted; await sleep(POLL_MS))
      await this.#update(step, state => commitRollback(state, member, monotonicMs() > leaseExpiresAtMs, Date.now()));
  }

  /** Returns a member on this machine that can be promoted with its old data. Throws if there is none. */
  async #findFallback({ ids, upgrade }: Step): Promise<MemberId> {
    const withOldData = await checkRollback(this.#machine.paths, this.#state, ids, this.#controls.operatorSettings());
    const fallback = withOldData.find(id => upgrade.fallbacks.includes(id));
    if (fallback !== undefined) return fallback;
    throw new Error(`the data of PostgreSQL ${upgrade.from} is gone`);
  }
}
