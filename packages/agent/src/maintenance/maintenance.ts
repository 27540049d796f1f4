// Coordinates the agent's background work that is unrelated to failover:
//
// - restoring the managed objects (the roles, database and `pg_hba.conf` lines that Understudy needs);
// - keeping the managed settings in force;
// - ending the backends of lost clients;
// - maintaining replication slots, subscriptions and the addresses of pg_cron's jobs;
// - checking for corruption, collation changes, missing libraries, tablespace directories shared with another member,
//   and anything that holds back VACUUM.
//
// In the cluster state, `rule.primary` is the elected primary.

import {
  type ClusterState,
  type EventKind,
  getLoginRefusal,
  listSettingsThatChangeAnswers,
  type MemberId,
  type MemberReport,
  type ServerProblem,
  type ServerReport,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { type AgentAlarmCode, type AgentView, isElectionInProgress } from '@understudy/core/failover';
import { readFile } from '@understudy/os/fs';
import { describeExpiry } from '@understudy/postgres/client';
import { memberTlsFiles } from '@understudy/postgres/config';
import { ArchiveCommandCheck } from './archive-command-check.ts';
import { CollationCheck, type CollationCheckDependencies } from './collation-check.ts';
import { CopyRestartpoints } from './copy-restartpoints.ts';
import { CorruptionCheck } from './corruption-check.ts';
import { CronJobs } from './cron-jobs.ts';
import { FailingSteps } from './failing-steps.ts';
import { LogAndSlotHousekeeping } from './housekeeping.ts';
import { LibraryCheck } from './library-check.ts';
import { terminateLostClients } from './lost-clients.ts';
import { PeriodicTask } from './periodic-task.ts';
import { ServerProblemTracker } from './problem-tracker.ts';
import { ManagedObjectRepairTask } from './reconciler.ts';
import { SettingsGuard, type SettingsGuardDependencies } from './settings-guard.ts';
import { describeInvalidatedSlots, SlotMaintenance } from './slot-maintenance.ts';
import { StatisticsRefresh } from './statistics-refresh.ts';
import { SubscriptionGuard } from './subscription-guard.ts';
import { TablespaceWatcher } from './tablespace-watcher.ts';
import { TransactionIdCheck } from './transaction-id-check.ts';
import { VacuumHorizonCheck } from './vacuum-horizon-check.ts';
import { WalRetentionCheck } from './wal-retention-check.ts';

/**
 * A replica that has refused the agent's login for this long is cloned again, because further WAL replay is not
 * expected to repair the login.
 */
const LOCKED_OUT_TIMEOUT_MS = 10_000;
/** A new primary usually starts to accept writes within this time. */
const NEW_PRIMARY_GRACE_MS = 1000;
const CERTIFICATE_INTERVAL_MS = 10_000;

interface MaintenanceDependencies extends CollationCheckDependencies, Pick<SettingsGuardDependencies, 'monitor'> {
  readonly member: MemberId;
  readonly now: () => number;
  readonly emit: (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;
  readonly log: (line: string) => void;
}

/**
 * Restores the managed objects on the local server, and checks that the server's data is intact and not shared with
 * another member. Problems that cannot be repaired go into the member's report.
 */
export class ServerMaintenance {
  readonly #deps: MaintenanceDependencies;
  readonly #problems = new ServerProblemTracker();
  readonly #steps: FailingSteps;
  readonly #housekeeping: LogAndSlotHousekeeping;
  readonly #repairTask: ManagedObjectRepairTask;
  readonly #settingsGuard: SettingsGuard;
  readonly #copyRestartpoints: CopyRestartpoints;
  readonly #corruptionCheck: CorruptionCheck;
  readonly #collationCheck: CollationCheck;
  readonly #libraryCheck: LibraryCheck;
  readonly #cronJobs: CronJobs;
  readonly #tablespaceWatcher: TablespaceWatcher;
  readonly #slotMaintenance: SlotMaintenance;
  readonly #subscriptionGuard: SubscriptionGuard;
  readonly #vacuumHorizonCheck: VacuumHorizonCheck;
  readonly #transactionIdCheck: TransactionIdCheck;
  readonly #walRetentionCheck: WalRetentionCheck;
  readonly #archiveCommandCheck: ArchiveCommandCheck;
  readonly #statisticsRefresh: StatisticsRefresh;
  readonly #certificateCheck: PeriodicTask;
  #damage: string | null = null;
  /** The directory of another member's tablespace to which this server may have written, or null. */
  #sharedTablespaceLocation: string | null = null;
  #lockedOutSinceMs: number | null = null;
  #primarySinceMs: number | null = null;
  #acceptsWrites = false;
  #isBeingRebuilt = false;

  constructor(deps: MaintenanceDependencies) {
    const { member, server, now, maintenanceClock, emit } = deps;
    this.#deps = deps;
    terminateLostClients(server, deps.log);
    this.#steps = new FailingSteps(now, deps.log);
    this.#housekeeping = new LogAndSlotHousekeeping(server, maintenanceClock);
    const onRestored = (restoredItems: readonly string[]): void =>
      emit(
        'objects-restored',
        `Something that Understudy needs on ${member} had been changed, and Understudy changed it back: ${restoredItems.join('; ')}.`,
      );
    this.#repairTask = new ManagedObjectRepairTask(server, maintenanceClock, onRestored);
    this.#settingsGuard = new SettingsGuard(deps, onRestored);
    this.#copyRestartpoints = new CopyRestartpoints(server, now);
    this.#corruptionCheck = new CorruptionCheck(server, maintenanceClock);
    this.#collationCheck = new CollationCheck(deps, problem => this.#problems.update('collation-changed', problem));
    this.#libraryCheck = new LibraryCheck(server, maintenanceClock);
    this.#cronJobs = new CronJobs(server, now);
    this.#slotMaintenance = new SlotMaintenance(server, maintenanceClock, emit);
    this.#subscriptionGuard = new SubscriptionGuard(server, maintenanceClock, subscription =>
      emit(
        'subscription-protected',
        `The subscription ${subscription} now has synchronous_commit = on, so that a failover loses none of its changes.`,
      ),
    );
    this.#vacuumHorizonCheck = new VacuumHorizonCheck(server, now, maintenanceClock);
    this.#transactionIdCheck = new TransactionIdCheck(server, maintenanceClock);
    this.#walRetentionCheck = new WalRetentionCheck(server, maintenanceClock);
    this.#archiveCommandCheck = new ArchiveCommandCheck(server, now, maintenanceClock);
    this.#statisticsRefresh = new StatisticsRefresh(server, deps.log);
    this.#certificateCheck = new PeriodicTask(CERTIFICATE_INTERVAL_MS, now);
    this.#tablespaceWatcher = new TablespaceWatcher(server, ({ location }, outcome) => {
      if (outcome === 'shared-files') this.#sharedTablespaceLocation = location;
      emit(
        'decision',
        `The tablespace in ${location} has its own directory on ${member}, because another member runs on the same machine.`,
      );
    });
  }

  /** The evidence that only a new clone can repair this member, or null. */
  get damage(): string | null {
    return this.#damage;
  }

  /** Returns the fields for the member's report about this state of the server. */
  buildReportFields(server: ServerReport): Partial<MemberReport> {
    const settings = this.#settingsGuard.update(server);
    if (server.kind === 'primary' || server.kind === 'replica')
      this.#problems.update('settings-overridden', this.#settingsGuard.problem);
    else this.#problems.update('settings-overridden', null);
    this.#problems.update('admits-nobody', getLoginRefusal(server)?.why ?? null);
    // A directory that is missing as a whole has an alarm of its own, with another remedy.
    if (server.kind === 'absent')
      for (const code of ['primary-damaged', 'own-objects-lost'] as const) this.#problems.update(code, null);
    const { oldestWalLsn } = this.#slotMaintenance;
    const findings: readonly ServerProblem[] = this.#problems.activeProblems;
    return {
      ...settings,
      ...this.#collationCheck.reportFields,
      ...this.#libraryCheck.reportFields,
      ...(findings.length === 0 ? {} : { findings }),
      ...(oldestWalLsn === null ? {} : { oldestWalLsn }),
      ...(this.#damage !== null ? { isDamaged: true as const } : {}),
    };
  }

  /**
   * Records the server's error message for a refused login, or null if the agent can log in.
   *
   * `isLockedOut` means that every login has been refused since the server started. A locked-out replica cannot recover
   * by itself: the repaired role would have to arrive from the primary by streaming, and the agent cannot start
   * streaming without logging in.
   */
  recordLoginRefusal(errorMessage: string | null, isLockedOut: boolean): void {
    this.#problems.update('login-refused', errorMessage);
    if (errorMessage === null || !isLockedOut) this.#lockedOutSinceMs = null;
    else this.#lockedOutSinceMs ??= this.#deps.now();
  }

  /** Records why the local pg_hba.conf does not hold for the cluster, or null if it does. */
  recordAccessProblem(description: string | null): void {
    this.#problems.update('access-differs', description);
  }

  /** Records why a setting of the configuration file is overridden, or null if none is. */
  recordRejectedSetting(description: string | null): void {
    this.#problems.update('setting-rejected', description);
  }

  /**
   * Makes the next `runIfDue` check and restore the managed objects. Call this when their desired state has changed.
   */
  markManagedObjectRepairDue(): void {
    this.#repairTask.markDue();
  }

  /** Restores the managed objects one last time if this member accepts writes. Call it before a clean shutdown. */
  async runBeforeShutdown(): Promise<void> {
    if (this.#acceptsWrites) await this.#repairTask.runBeforeShutdown();
  }

  /**
   * Starts, in the background, the repairs and checks that are due. Must be called in every iteration of the agent's
   * loop. `acceptsWrites` is true if this member is the primary and can acknowledge writes.
   */
  runIfDue(view: AgentView, report: MemberReport, acceptsWrites: boolean): void {
    this.#acceptsWrites = acceptsWrites;
    const isElectedPrimary =
      view.state.rule?.primary === view.self && report.server.kind === 'primary' && !view.state.standby;
    this.#primarySinceMs = isElectedPrimary ? (this.#primarySinceMs ?? this.#deps.now()) : null;
    // Do not write to a new primary while it waits for its standbys to catch up. If the wait is long, restore the
    // managed objects anyway: the standbys may be unable to log in because the replication role was altered.
    const mayWrite =
      acceptsWrites ||
      (this.#primarySinceMs !== null && this.#deps.now() - this.#primarySinceMs > NEW_PRIMARY_GRACE_MS);
    if (!view.local.busy && view.state.paused === null) this.#repairManagedObjects(mayWrite);
    this.#checkData(view, report);
    this.#compareSettings(view, report);
    const { server } = report;
    if ((server.kind === 'primary' || server.kind === 'replica') && !isFailingOver(view, this.#deps.now()))
      void this.#steps.watch('checking the managed settings', this.#settingsGuard.runIfDue());
    const isServing = acceptsWrites || (server.kind === 'replica' && server.receiver?.streaming === true);
    // A replica reads them too, so that its first report as a primary has them.
    if (isServing) void this.#steps.watch('reading the defaults of roles', this.#settingsGuard.readDefaultsIfDue());
    this.#maintainReplication(view, report, acceptsWrites, isServing);
    this.#checkArchiveCommand(report, isServing);
    // These checks open connections, so they wait until a failover is complete.
    if (isServing || (server.kind === 'replica' && view.state.standby)) {
      void this.#steps.watch('listing the needed libraries', this.#libraryCheck.listIfDue(view, report));
      void this.#steps.watch("directing pg_cron's jobs", this.#cronJobs.runIfDue(view.state, acceptsWrites));
      this.#track('library-missing', this.#libraryCheck.checkFilesIfDue(view));
    }
    this.#statisticsRefresh.update(view.state, acceptsWrites);
    this.#track(
      'certificate-expires',
      this.#certificateCheck.runIfDue(() => this.#checkCertificate()),
    );
    this.#problems.update('maintenance-failing', this.#steps.finishRound(isServing));
  }

  /** Call this in each iteration in which the agent has nothing else to do. */
  runHousekeepingIfDue(view: AgentView): void {
    if (this.#deps.server.pid === null) return;
    void this.#steps.watch('rotating the log', this.#housekeeping.rotateLogIfDue());
    void this.#steps.watch("advancing the members' slots", this.#housekeeping.advanceSlotsIfDue(view));
  }

  /** `check` resolves to the problem's description, to null if there is none, or to undefined if it was not due. */
  #track(code: AgentAlarmCode, check: Promise<string | null | undefined>): void {
    void this.#steps
      .watch(`checking for ${code}`, check)
      .then(problem => problem !== undefined && this.#problems.update(code, problem));
  }

  #checkArchiveCommand({ server }: MemberReport, isServing: boolean): void {
    if (isServing) this.#track('archive-command-failing', this.#archiveCommandCheck.runIfDue());
    else if (server.kind === 'absent' || server.kind === 'stopped' || server.kind === 'starting') {
      this.#archiveCommandCheck.reset();
      this.#problems.update('archive-command-failing', null);
    }
  }

  async #checkCertificate(): Promise<string | null> {
    const files = memberTlsFiles(this.#deps.server.spec.settings);
    if (files === null) return null;
    const contents = { cert: await readFile(files.cert, 'utf8'), ca: await readFile(files.ca, 'utf8') };
    return describeExpiry(contents, Date.now());
  }

  #compareSettings({ state, members }: AgentView, report: MemberReport): void {
    const primary = state.rule === null ? undefined : members[state.rule.primary]?.report;
    if (report.server.kind !== 'replica') return this.#problems.update('settings-differ', null);
    const names = listSettingsThatChangeAnswers(report, primary);
    this.#problems.update(
      'settings-differ',
      names.length === 0 ? null : `The primary has a different value of ${names.join(', ')}`,
    );
  }

  #maintainReplication(view: AgentView, { server }: MemberReport, acceptsWrites: boolean, isServing: boolean): void {
    const { state, local } = view;
    void this.#steps.watch('maintaining slots', this.#slotMaintenance.runIfDue(view));
    void this.#steps.watch('listing WAL files', this.#slotMaintenance.updateOldestWalIfDue(view));
    if (server.kind === 'primary') {
      this.#problems.update('slot-invalidated', describeInvalidatedSlots(local.slots));
      if (server.logicalSlots === undefined) this.#problems.update('slot-handover-impossible', null);
      else this.#track('slot-handover-impossible', this.#slotMaintenance.checkHandoverIfDue());
    } else {
      for (const code of ['slot-invalidated', 'slot-handover-impossible'] as const) this.#problems.update(code, null);
    }
    if (acceptsWrites && state.durability.mode === 'quorum')
      this.#track('subscription-unprotected', this.#subscriptionGuard.runIfDue(state.paused !== null));
    else this.#problems.update('subscription-unprotected', null);
    // The check opens a connection, so it waits until a failover is complete.
    if (isServing) this.#track('vacuum-held-back', this.#vacuumHorizonCheck.runIfDue());
    else this.#problems.update('vacuum-held-back', null);
    if (isServing && state.paused === null)
      void this.#steps.watch('limiting WAL', this.#walRetentionCheck.adjustLimitIfDue());
    if (acceptsWrites) this.#track('transaction-ids-exhausted', this.#transactionIdCheck.runIfDue());
    else this.#problems.update('transaction-ids-exhausted', null);
    if (acceptsWrites) this.#track('slot-near-limit', this.#walRetentionCheck.checkSlotsIfDue());
    else this.#problems.update('slot-near-limit', null);
  }

  #repairManagedObjects(mayWrite: boolean): void {
    void this.#repairTask.runIfDue(mayWrite).then(problem => {
      if (problem !== undefined) this.#problems.update('own-objects-lost', problem);
    });
  }

  /**
   * Runs the data checks. A corrupt replica is marked to be cloned again. If the primary is corrupt, or there is no
   * primary to clone, an operator must decide what to do.
   */
  #checkData(view: AgentView, report: MemberReport): void {
    const { state, self } = view;
    const { server, operation } = report;
    this.#isBeingRebuilt = operation?.kind === 'cloning' || operation?.kind === 'rewinding';
    if (this.#isBeingRebuilt) {
      this.#sharedTablespaceLocation = null;
      this.#damage = null;
      this.#lockedOutSinceMs = null;
      this.#tablespaceWatcher.setEnabled(false);
      return;
    }
    this.#tablespaceWatcher.setEnabled(server.kind === 'replica' && !isOnlyMemberOnHost(state, self));
    const isElectedPrimary = state.rule?.primary === self;
    if (server.kind === 'primary' || server.kind === 'replica') {
      void this.#steps.watch('reading collation versions', this.#collationCheck.readVersionsIfDue(report));
      void this.#steps.watch('checking collations', this.#collationCheck.checkDataIfDue(view, report));
    }
    if (state.paused === null)
      void this.#steps.watch('making a restartpoint', this.#copyRestartpoints.runIfDue(server));
    const scan = this.#corruptionCheck.runIfDue(isElectedPrimary ? 'primary' : 'replica');
    void this.#steps.watch('looking for damage', scan).then(problem => {
      // A result from before a clone or rewind began does not apply to the new data.
      if (problem !== undefined && !this.#isBeingRebuilt)
        this.#recordDamage(report.wrongCopy ?? problem, isElectedPrimary);
    });
  }

  #recordDamage(problem: string | null, isElectedPrimary: boolean): void {
    const { member } = this.#deps;
    const shared = this.#sharedTablespaceLocation;
    if (isElectedPrimary) {
      this.#problems.update('primary-damaged', problem);
      this.#problems.update('replica-damaged', null);
      this.#problems.update('tablespace-shared', null);
    } else {
      this.#problems.update('primary-damaged', null);
      this.#problems.update('replica-damaged', problem);
      this.#problems.update(
        'tablespace-shared',
        shared && `${member} replayed CREATE TABLESPACE, and used ${shared} before it was given a directory of its own`,
      );
    }
    const isLockedOut =
      this.#lockedOutSinceMs !== null && this.#deps.now() - this.#lockedOutSinceMs > LOCKED_OUT_TIMEOUT_MS;
    const damage =
      problem ??
      (shared && `it has used the tablespace directory ${shared} of another server`) ??
      (isLockedOut ? 'it has rejected the login of Understudy ever since its start' : null);
    this.#damage = isElectedPrimary ? null : damage;
  }
}

/** True during the first moments of a failover. One that takes longer may be waiting for a repair. */
function isFailingOver({ state, local }: AgentView, nowMs: number): boolean {
  const isUnderWay = isElectionInProgress(state) || state.rule?.established === false;
  return isUnderWay && nowMs - local.observed.proposalAtMs < NEW_PRIMARY_GRACE_MS;
}

/** True if no other member runs on this member's host. */
export function isOnlyMemberOnHost({ members }: Pick<ClusterState, 'members'>, self: MemberId): boolean {
  return Object.values(members).every(({ id, host }) => id === self || host !== members[self]?.host);
}
