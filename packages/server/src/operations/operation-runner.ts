// Implements `ClusterFacade`, the interface behind the HTTP API: serves status and events, and dispatches each
// requested operation to the module that runs it. Both `understudy up` (one machine) and `understudy member` (several
// machines) use this implementation.

import {
  type ClusterEvent,
  type ClusterState,
  formatSourceHosts,
  type Settings,
  type SourceConnectionSpec,
  UnderstudyError,
} from '@understudy/core/cluster';
import {
  type ClusterPromotionCheck,
  type ClusterPromotionOptions,
  type MemberMoveRequest,
  type RestartStep,
} from '@understudy/core/failover';
import type { StatementSample, Topology } from '@understudy/core/routing';
import type {
  ClusterFacade,
  ClusterResourceUsage,
  ConnectionUrlRole,
  OperationRequest,
  OperationResult,
  RestartRequest,
} from '../api/facade.ts';
import { OPERATIONS_REQUIRING_PRIMARY } from '../api/plan.ts';
import { StatusSampler } from '../api/status-samples.ts';
import type { StatusDocument, StatusSample } from '../api/types.ts';
import {
  type AdoptedServer,
  readAdoptedServerFile,
  requireNoManagedAdoptedServer,
} from '../cluster-dir/adopted-server.ts';
import { type ClusterPaths, clusterPaths } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import type { TlsFilePaths } from '../postgres/client/tls-files.ts';
import { listSwitchoverWarnings } from '../postgres/instance/unlogged.ts';
import { checkSourceCluster, parseStandbyOfOption, readStandbySourcePassword } from '../provision/standby-source.ts';
import { type InfrastructureProbes, ResourceUsageCache } from '../status/resource-usage-cache.ts';
import { Tour } from '../tour/tour.ts';
import { ConnectionUrls } from './connection-urls.ts';
import { OperationContext, type OperationContextDeps } from './context.ts';
import { moveMember } from './member-move.ts';
import { PrimaryChanger } from './primary-change.ts';
import { findReleaseError, stopManagingAdoptedServer, stopManagingAllMembers } from './release.ts';
import { addReplica, type MemberPlacement, removeReplica } from './replica-operations.ts';
import { RollingRestart } from './rolling-restart.ts';
import {
  demoteToStandbyCluster,
  findDemotionBlocker,
  promoteStandbyCluster,
  requireStandbyClusterPromotable,
} from './standby-operations.ts';

export interface OperationRunnerDeps extends OperationContextDeps {
  readonly secrets: () => ClusterSecrets;
  readonly settings: Settings;
  /** The major version of the PostgreSQL binaries. */
  readonly major: number;
  /** The cluster directory on this machine. */
  readonly directory: string;
  /**
   * This machine's certificate, used to connect to servers on other machines. Null if those connections are not
   * encrypted.
   */
  readonly machineTls: TlsFilePaths | null;
  /** Functions that list the certificate files and query the etcd nodes, for the report on resource usage. */
  readonly infrastructureProbes: InfrastructureProbes;
  /** Returns the address that clients connect to. */
  readonly routerAddress: () => { readonly host: string; readonly port: number };
  readonly memberPlacement: MemberPlacement;
  readonly topology: () => Topology;
  readonly stop: () => void;
  readonly watchStatements: (listener: (sample: StatementSample) => void) => () => void;
}

/**
 * Executes an administrator's requests. A request is typically written to the cluster state, and this class then waits
 * for the agents to carry it out.
 */
export class OperationRunner implements ClusterFacade {
  readonly tour: Tour;
  readonly adoptedServer: AdoptedServer | null;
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
    this.adoptedServer = readAdoptedServerFile(this.#paths);
    this.#statusSampler = new StatusSampler(deps.status);
    this.#context = new OperationContext(deps);
    this.#urls = new ConnectionUrls(deps);
    this.#primaryChanger = new PrimaryChanger(this.#context, deps.events, () => this.#urls.primaryEndpoint());
    this.#rollingRestart = new RollingRestart(this.#context, this.#primaryChanger);
    this.#resourceUsageCache = new ResourceUsageCache({
      servers: () =>
        this.status().members.flatMap(member =>
          member.state === 'running' ? [[member.id, this.#urls.memberEndpoint(member)] as const] : [],
        ),
      major: deps.major,
      directory: deps.directory,
      ...deps.infrastructureProbes,
    });
    this.tour = new Tour(this, deps.memberPlacement.where);
  }

  get newMemberLocation(): 'here' | 'elsewhere' {
    return this.#deps.memberPlacement.where;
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

  topology(): Topology {
    return this.#deps.topology();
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
    return this.#urls.superuserUrl(role);
  }

  verifiedUrl(role: ConnectionUrlRole): Promise<string> {
    return this.#urls.verifiedUrl(role);
  }

  resourceUsage(): Promise<ClusterResourceUsage> {
    return this.#resourceUsageCache.read(performance.now());
  }

  async describeUnreplicatedData(): Promise<readonly string[]> {
    const primary = this.#urls.primaryEndpoint();
    return primary === null
      ? []
      : await listSwitchoverWarnings(primary).catch((error: Error) => [
          `Cannot find out what would be lost: ${error.message}.`,
        ]);
  }

  async perform(request: OperationRequest, timeoutMs: number): Promise<OperationResult> {
    this.#rejectIfUnsupportedOnStandbyCluster(request);
    switch (request.kind) {
      case 'switchover':
      case 'failover':
        return this.#primaryChanger.run(request, timeoutMs);
      case 'pause':
        await this.#context.updateState(
          state => ({ ...state, paused: state.paused ?? { atMs: Date.now() } }),
          'An operator paused the cluster.',
        );
        return this.#context.buildResult('The cluster is paused: there are no automatic actions.');
      case 'resume':
        await this.#context.updateState(withoutPause, 'An operator resumed the cluster.');
        return this.#context.buildResult('Automatic actions are on again.');
      case 'add-replica':
        return addReplica(
          this.#context,
          this.#deps.memberPlacement,
          this.#deps.settings,
          { applyDelayMs: request.applyDelayMs ?? 0, follows: request.follows ?? null },
          timeoutMs,
        );
      case 'remove-replica':
        if (request.id === this.adoptedServer?.member) requireNoManagedAdoptedServer(this.#paths, 'replica remove');
        return removeReplica(this.#context, request.id, null, timeoutMs);
      case 'restart':
      case 'upgrade':
        return this.#rollingRestart.run(request, timeoutMs);
      case 'move':
        return this.#move(request, timeoutMs);
      case 'release':
        return this.#release(timeoutMs);
      case 'promote':
        return promoteStandbyCluster(this.#context, request, timeoutMs);
      case 'demote':
        requireNoManagedAdoptedServer(this.#paths, 'demote');
        return demoteToStandbyCluster(
          this.#context,
          parseStandbyOfOption(request.standbyOf),
          (source, slot) => this.#checkSourceCluster(source, slot),
          timeoutMs,
        );
      case 'shutdown':
        setImmediate(() => this.#deps.stop());
        return this.#context.buildResult('The cluster is stopping.');
      default:
        return request satisfies never;
    }
  }

  planRestart(request: RestartRequest): readonly RestartStep[] {
    return this.#rollingRestart.plan(request);
  }

  checkPromotion(options: ClusterPromotionOptions): Extract<ClusterPromotionCheck, { kind: 'ready' }> {
    return requireStandbyClusterPromotable(this.state(), this.#context.reports, options);
  }

  checkDemotion(standbyOf: string): void {
    requireNoManagedAdoptedServer(this.#paths, 'demote');
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    const blocker = findDemotionBlocker(this.state(), parseStandbyOfOption(standbyOf));
    if (blocker !== null) throw new UnderstudyError('demotion-refused', { why: blocker });
  }

  /**
   * Checks from this machine that the source cluster is reachable and compatible. Some of its servers may be reachable
   * only from the member that will stream from them. One reachable server is enough, because any server reveals an
   * incompatibility.
   */
  async #checkSourceCluster(source: SourceConnectionSpec, slotName: string): Promise<void> {
    const { secrets, settings, machineTls, major } = this.#deps;
    const { systemId } = this.state();
    const password = readStandbySourcePassword(settings).source ?? secrets().replication;
    await checkSourceCluster(source, {
      password,
      tls: machineTls,
      requirements: { systemId, major, standbyLimits: null, slotName },
    });
  }

  /** Throws `standby-cluster` if the operation needs a primary but this is a standby cluster, which has none. */
  #rejectIfUnsupportedOnStandbyCluster({ kind }: OperationRequest): void {
    const { standby } = this.state();
    if (standby && OPERATIONS_REQUIRING_PRIMARY.has(kind))
      throw new UnderstudyError('standby-cluster', { source: formatSourceHosts(standby.source), what: kind });
  }

  async #move({ from, to }: MemberMoveRequest, timeoutMs: number): Promise<OperationResult> {
    if (this.newMemberLocation === 'here') throw new UnderstudyError('no-other-machine', { id: from });
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    if (from === to) throw new UnderstudyError('bad-request', { why: 'a member cannot replace itself' });
    return await moveMember(this.#context, this.#primaryChanger, { from, to }, timeoutMs);
  }

  async #release(timeoutMs: number): Promise<OperationResult> {
    if (this.adoptedServer)
      return await stopManagingAdoptedServer(this.#context, this.#paths, this.adoptedServer, timeoutMs);
    if (this.newMemberLocation === 'here') throw new UnderstudyError('release-here');
    return await stopManagingAllMembers(this.#context, timeoutMs);
  }

  findReleaseRefusal(): UnderstudyError | null {
    if (this.newMemberLocation === 'here' && !this.adoptedServer) return new UnderstudyError('release-here');
    return findReleaseError(this.#context, this.state(), this.adoptedServer?.member ?? null);
  }
}

/**
 * Returns the state with the pause lifted. Also cancels a pending `understudy release`, unless some member has already
 * become an unmanaged server.
 */
function withoutPause(state: ClusterState): ClusterState {
  return { ...state, paused: null, released: state.released?.done.length === 0 ? undefined : state.released };
}
