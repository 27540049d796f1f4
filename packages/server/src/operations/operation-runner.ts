// Implements `ClusterFacade`, the interface behind the HTTP API: serves status and events, and dispatches each
// requested operation to the module that runs it. Both `understudy up` (one machine) and `understudy member` (several
// machines) use this implementation.

import { setTimeout } from 'node:timers/promises';
import { MAX_VERSION_REPORT_DELAY_MS } from '@understudy/agent';
import {
  type ClusterEvent,
  type ClusterState,
  type DemotionRecord,
  hasOtherCollations,
  type MemberId,
  requireFeatures,
  type Settings,
  standbyClusterSlotName,
} from '@understudy/core/cluster';
import {
  describeDemotion,
  describeLostLogicalSlots,
  type OperationInputs,
  type OperationPlan,
  requestUpgradeStep,
  requireWalToDemote,
} from '@understudy/core/failover';
import type { StatementSample } from '@understudy/core/routing';
import { validateSettings } from '@understudy/postgres/config';
import { listSwitchoverWarnings } from '@understudy/postgres/instance';
import { ActivityService, type ActivitySources } from '@understudy/proxy/activity';
import type {
  ClusterFacade,
  ClusterResourceUsage,
  ConnectionUrlRole,
  ExtensionsController,
  OperationPlanWithWarnings,
  OperationRequest,
  OperationResult,
} from '../api/facade.ts';
import { StatusSampler } from '../api/status-samples.ts';
import type { StatusDocument, StatusSample } from '../api/types.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import type { PostgresInstallation } from '../provision/binaries.ts';
import { checkSourceCluster, parseStandbyOfOption, readStandbySourcePassword } from '../provision/standby-source.ts';
import { type InfrastructureProbes, ResourceUsageCache } from '../status/resource-usage-cache.ts';
import { Tour } from '../tour/tour.ts';
import { createMemberSource } from './activity.ts';
import { type AddExtensionDeps, addExtension } from './add-extension.ts';
import { requireNoArchivedLoss } from './archive-check.ts';
import { ClusterAccessController } from './cluster-access.ts';
import { ClusterDeclarations } from './cluster-declarations.ts';
import { ClusterSettingsController, type OwnSettingsDeps } from './cluster-settings.ts';
import { ConnectionUrls, type ConnectionUrlsDeps } from './connection-urls.ts';
import { OperationContext, type OperationContextDeps } from './context.ts';
import { readIndexStatistics } from './index-statistics.ts';
import { moveMember } from './member-move.ts';
import { type MemberStopOptions, prepareMemberStop } from './member-stop.ts';
import { PrimaryChanger } from './primary-change.ts';
import { ReadAdmission } from './read-admission.ts';
import {
  addReplica,
  type MemberPlacement,
  rebuildReplica,
  removeReplica,
  type SetDataAside,
} from './replica-operations.ts';
import { requirePossibleRollback } from './rollback-check.ts';
import { RollingRestart } from './rolling-restart.ts';
import {
  checkDemotion,
  demoteToStandbyCluster,
  promoteStandbyCluster,
  requireNoWriteDuringDemotion,
  waitForPromotionVerdict,
} from './standby-operations.ts';
import { readStatementStatistics } from './statement-statistics.ts';
import { TestActionRunner } from './test-actions.ts';

export interface OperationRunnerDeps extends OperationContextDeps, OwnSettingsDeps, ConnectionUrlsDeps {
  readonly settings: Settings;
  readonly installation: PostgresInstallation;
  /** The major version of the PostgreSQL binaries. */
  readonly major: number;
  /** The cluster directory on this machine. */
  readonly directory: string;
  /** Functions that list the certificate files and query the etcd nodes, for the report on resource usage. */
  readonly infrastructureProbes: InfrastructureProbes;
  readonly memberPlacement: MemberPlacement;
  /** The one member on this machine, or null if all run here. */
  readonly localMember: MemberId | null;
  readonly setDataAside: SetDataAside;
  readonly stop: () => void;
  readonly sendTestNotification: () => Promise<void>;
  readonly wakeAgents: () => void;
  readonly listRouters: ActivitySources['routers'];
  readonly watchStatements: (listener: (sample: StatementSample) => void) => () => void;
}

/**
 * Executes an administrator's requests. A request is typically written to the cluster state, and this class then waits
 * for the agents to carry it out.
 */
export class OperationRunner implements ClusterFacade {
  readonly tour: Tour;
  readonly settings: ClusterSettingsController;
  readonly access: ClusterAccessController;
  readonly reads: ReadAdmission;
  readonly activity: ActivityService;
  readonly extensions: ExtensionsController;
  readonly declarations: ClusterDeclarations;
  readonly testing: TestActionRunner;
  readonly #paths: ClusterPaths;
  readonly #deps: OperationRunnerDeps;
  readonly #context: OperationContext;
  readonly #urls: ConnectionUrls;
  readonly #primaryChanger: PrimaryChanger;
  readonly #statusSampler: StatusSampler;
  readonly #rollingRestart: RollingRestart;
  readonly #resourceUsageCache: ResourceUsageCache;

  constructor(deps: OperationRunnerDeps) {
    this.#deps = deps;
    this.#paths = clusterPaths(deps.directory);
    this.#statusSampler = new StatusSampler(deps.status);
    this.#context = new OperationContext(deps, () => ({
      ...this.checkInputs,
      healthProblem: this.#healthProblem,
    }));
    this.#urls = new ConnectionUrls(deps);
    this.settings = new ClusterSettingsController(this.#context, this.#urls, deps, values =>
      validateSettings(deps.installation.provider, deps.installation.account, values),
    );
    this.reads = new ReadAdmission(this.#context, this.#urls);
    this.access = new ClusterAccessController(this.#context, {
      software: deps.software,
      superuserRole: () => deps.secrets().superuserRole,
      canRoutersLogInWithoutPassword: deps.machineTls !== null || deps.memberPlacement.where === 'here',
      hasUnixSocket: deps.settings.socketDir !== null,
    });
    this.#primaryChanger = new PrimaryChanger(this.#context, deps.events, () => this.#urls.primaryEndpoint());
    this.#rollingRestart = new RollingRestart(this.#context, this.#primaryChanger);
    this.#resourceUsageCache = new ResourceUsageCache({
      servers: () =>
        this.status().members.flatMap(member =>
          member.state === 'running' ? [[member.id, this.#urls.memberEndpoint(member)] as const] : [],
        ),
      get major() {
        return deps.major;
      },
      directory: deps.directory,
      ...deps.infrastructureProbes,
    });
    const parts = (): AddExtensionDeps => ({
      context: this.#context,
      urls: this.#urls,
      settings: this.settings,
      rollingRestart: this.#rollingRestart,
      installation: deps.installation,
      owner: deps.secrets().superuserRole,
    });
    this.activity = new ActivityService({
      routers: deps.listRouters,
      servers: () =>
        this.#context.status.members.map(each => createMemberSource(each.id, this.#urls.memberEndpoint(each))),
    });
    this.extensions = {
      add: (request, timeoutMs) => addExtension(parts(), request, timeoutMs),
      statementStatistics: query =>
        readStatementStatistics(this.status().members, member => this.#urls.memberEndpoint(member), query),
      indexStatistics: database =>
        readIndexStatistics(this.status().members, member => this.#urls.memberEndpoint(member), database),
    };
    this.declarations = new ClusterDeclarations({
      parts,
      access: this.access,
      activity: this.activity,
      onApplied: message =>
        deps.events.append({
          kind: 'declarations-applied',
          member: deps.localMember,
          message,
          term: null,
          atMs: Date.now(),
          inputs: {},
        }),
    });
    this.testing = new TestActionRunner({
      context: this.#context,
      urls: this.#urls,
      facade: this,
      routers: deps.listRouters,
      major: () => deps.major,
      isLocal: deps.memberPlacement.where === 'here',
    });
    this.tour = new Tour(this, deps.memberPlacement.where);
  }

  /** The present inputs of `checkOperation`, except for `healthProblem`, which comes from the status. */
  get checkInputs(): OperationInputs {
    return {
      state: this.#context.state,
      reports: this.#context.reports,
      newMemberLocation: this.#deps.memberPlacement.where,
      localMember: this.#deps.localMember,
      isRestartRunning: this.#rollingRestart.isRunning,
    };
  }

  get #healthProblem(): string | undefined {
    const { ready, summary } = this.status();
    return ready ? undefined : summary;
  }

  get token(): string {
    return this.#deps.secrets().token;
  }

  status(): StatusDocument {
    return this.#deps.status();
  }

  statusSamples(): readonly StatusSample[] {
    return this.#statusSampler.samples;
  }

  /** Stops sampling the status. */
  close(): void {
    this.#statusSampler.stop();
  }

  state(): ClusterState {
    return this.#context.state;
  }

  /** See `prepareMemberStop`. */
  prepareMemberStop(id: MemberId, options: MemberStopOptions): Promise<void> {
    return prepareMemberStop(
      { context: this.#context, facade: this, reads: this.reads, urls: this.#urls },
      id,
      options,
    );
  }

  /** See `OperationContext.updateState`. */
  updateState(update: (state: ClusterState) => ClusterState, reason: string): Promise<void> {
    return this.#context.updateState(update, reason);
  }

  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[] {
    return this.#deps.events.eventsAfter(afterId, limit);
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    return this.#deps.events.subscribe(listener);
  }

  watchStatements(listener: (sample: StatementSample) => void): () => void {
    return this.#deps.watchStatements(listener);
  }

  url(role: 'router' | 'primary' | 'replica'): string {
    return this.#urls.applicationUrl(role);
  }

  sendTestNotification(): Promise<void> {
    return this.#deps.sendTestNotification();
  }

  verifiedUrl(role: ConnectionUrlRole): Promise<string> {
    return this.#urls.verifiedUrl(role);
  }

  resourceUsage(): Promise<ClusterResourceUsage> {
    return this.#resourceUsageCache.read(performance.now());
  }

  async plan(request: OperationRequest): Promise<OperationPlanWithWarnings> {
    const checked = await this.#check(request, Number.POSITIVE_INFINITY);
    const plan = request.kind === 'switchover' ? await this.#primaryChanger.planSwitchover(request) : checked;
    if (request.kind === 'switchover' && !request.acceptDataLoss)
      await this.#primaryChanger.unloggedTables.requireAllPreservable(plan.member!);
    const outcome = request.kind === 'demote' ? [describeDemotion(await this.#checkDemotion(request))] : [];
    const warnings = [...(await this.#listWarnings(request, plan)), ...(plan.doubt ? [plan.doubt] : [])];
    return { ...plan, steps: [...plan.steps, ...outcome], warnings };
  }

  async perform(request: OperationRequest, timeoutMs: number): Promise<OperationResult> {
    await this.#check(request, timeoutMs);
    switch (request.kind) {
      case 'switchover':
      case 'failover':
        return this.#primaryChanger.run(request, timeoutMs);
      case 'pause':
        await this.#context.updateState(
          state => ({ ...state, paused: state.paused ?? { atMs: Date.now() } }),
          'An operator paused automatic failover and repairs. Writes and reads continue.',
        );
        return this.#context.buildResult('The cluster is paused: automatic failover and repairs are off.');
      case 'resume':
        await this.#context.updateState(
          state => ({ ...state, paused: null }),
          'An operator turned automatic failover and repairs on again.',
        );
        return this.#context.buildResult('Automatic failover and repairs are on again.');
      case 'add-replica':
        return addReplica(
          this.#context,
          this.#deps.memberPlacement,
          this.#deps.settings,
          { applyDelayMs: request.applyDelayMs ?? 0, follows: request.follows ?? null },
          timeoutMs,
        );
      case 'remove-replica':
        return removeReplica(this.#context, request.id, null, timeoutMs);
      case 'rebuild-replica':
        return rebuildReplica(this.#context, request.id, this.#deps.setDataAside, timeoutMs);
      case 'restart':
      case 'upgrade':
        return this.#rollingRestart.run(request, timeoutMs);
      case 'major-upgrade':
      case 'confirm-upgrade':
      case 'rollback-upgrade':
        requireFeatures(['major-upgrade'], this.#deps.software());
        await this.#context.updateState(
          state => requestUpgradeStep(state, this.#context.reports, this.#healthProblem, request),
          `An operator requested the operation ${request.kind}.`,
        );
        return this.#context.buildResult('The request is stored. `majorUpgrade` in the status shows its progress.');
      case 'move':
        return moveMember(this.#context, this.#primaryChanger, request, timeoutMs);
      case 'promote':
        return promoteStandbyCluster(this.#context, request, timeoutMs);
      case 'demote': {
        const demotion = await this.#checkDemotion(request);
        const directory = this.#walMemberDirectory;
        const result = await demoteToStandbyCluster(this.#context, request.standbyOf, demotion, timeoutMs);
        await requireNoWriteDuringDemotion(demotion, directory, this.#deps.major);
        return result;
      }
      case 'shutdown':
        setImmediate(() => this.#deps.stop());
        return this.#context.buildResult('The cluster is stopping.');
      default:
        return request satisfies never;
    }
  }

  /** Decides whether the operation is allowed, for the dry run and the operation alike. Changes nothing. */
  async #check(request: OperationRequest, timeoutMs: number): Promise<OperationPlan> {
    const context = this.#context;
    this.#deps.wakeAgents();
    // The agents need time to report newly installed binaries. Without those reports, an upgrade could find nothing to
    // restart, and any restart could start binaries that were not checked.
    if (request.kind === 'upgrade' || request.kind === 'restart') await setTimeout(MAX_VERSION_REPORT_DELAY_MS);
    if (request.kind === 'promote') await waitForPromotionVerdict(context, request, timeoutMs);
    const plan = await context.checkWithCurrentReports(request);
    await requireNoArchivedLoss(context, request, this.#deps.settings);
    if (request.kind === 'rollback-upgrade') await requirePossibleRollback(context);
    return plan;
  }

  /**
   * Returns what a failover, or the plan's switchover if it has one, would lose or leave behind on the current primary.
   * A dry run lists these warnings after the steps, and the command prints them before it begins, also with --yes.
   */
  async #listWarnings(request: OperationRequest, { switchoverTo }: OperationPlan): Promise<readonly string[]> {
    const { logicalSlots = [] } = this.#context.status;
    if (request.kind === 'failover') return describeLostLogicalSlots(logicalSlots, 'lostInFailoverTo', request.to);
    const primary = this.#urls.primaryEndpoint();
    if (switchoverTo === undefined || primary === null) return [];
    const warnings = await listSwitchoverWarnings(primary, describeUnloggedOutcome(request)).catch((error: Error) => [
      `Cannot find out what would be lost: ${error.message}.`,
    ]);
    const { state, reports } = this.#context;
    const rebuild = hasOtherCollations(state, reports.get(switchoverTo), reports.get(state.rule!.primary))
      ? [`${switchoverTo} sorts text differently, so clients wait while it rebuilds the indexes on text.`]
      : [];
    return [...describeLostLogicalSlots(logicalSlots, 'lostInSwitchoverTo', switchoverTo), ...warnings, ...rebuild];
  }

  /**
   * Checks from this machine that the source cluster is reachable and compatible. Some of its servers may be reachable
   * only from the member that will stream from them. One reachable server is enough, because any server reveals an
   * incompatibility. Then checks that following the source loses no write.
   */
  async #checkDemotion({
    standbyOf,
    acceptDataLoss = false,
  }: Extract<OperationRequest, { kind: 'demote' }>): Promise<DemotionRecord> {
    const { secrets, settings, machineTls, major } = this.#deps;
    const { systemId, name } = this.state();
    const password = (await readStandbySourcePassword(settings)).source ?? secrets().replication;
    const { status } = await checkSourceCluster(parseStandbyOfOption(standbyOf), {
      password,
      tls: machineTls,
      requirements: { systemId, major, standbyLimits: null, slotName: standbyClusterSlotName(name) },
    });
    const { state, reports } = this.#context;
    return await checkDemotion(requireWalToDemote(state, reports, status), status, {
      directory: this.#walMemberDirectory,
      major,
      acceptDataLoss,
    });
  }

  /** The directory of the member on this machine whose WAL a demotion reads. */
  get #walMemberDirectory(): string {
    return memberDirectory(this.#paths, this.#deps.localMember ?? this.state().rule!.primary);
  }
}

/** Returns what the operation does if an unlogged table cannot be kept through its switchover, as a clause. */
function describeUnloggedOutcome(request: OperationRequest): string {
  if (request.kind === 'restart' || request.kind === 'upgrade') return 'the primary restarts in place instead';
  return request.kind === 'switchover' && request.acceptDataLoss
    ? 'such a table is EMPTIED'
    : 'the switchover is refused';
}
