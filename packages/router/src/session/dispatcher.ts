// Delivers the request at the head of a session's queue. It runs any pending recovery step, gets the route from `decideRoute`, checks out a connection or a lane, and makes that connection match the session before `RequestSender` writes to it.
//
// A step that must wait returns `blocked`. The session then calls `dispatch` again, which decides from the current state, so no decision is carried across a wait.

import { performance } from 'node:perf_hooks';
import {
  type Choice,
  type ConsistencyLevel,
  describeRoute,
  type RoutableServer,
  type RouteReason,
  writesElsewhere,
} from '@understudy/core/routing';
import { needsRoom, type Statement } from '@understudy/core/sql';
import { diskFull, noServer, RouterFailure, standbyCluster, standbyLevel } from '../errors.ts';
import { DatabaseReplaced } from '../servers/login-defaults.ts';
import { BehindLogin, type ServerRole, Superseded } from '../servers/open-pooled.ts';
import { StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { LoginRefused } from '../servers/server-login.ts';
import { applySettings, forgetPlans, resetSettings, restoreSettings } from '../servers/server-settings.ts';
import { pathOf, SettingsSet } from '../servers/settings-set.ts';
import { type ClientUnit, judgeAnew, looksLikeRead, mayCommit, mayCommitMidway, unknownNames } from '../units/client-unit.ts';
import { MAX_ATTEMPTS } from './flights.ts';
import type { HeadWait } from './head-wait.ts';
import type { LaneRide } from './lane-ride.ts';
import { listenAgain } from './listening.ts';
import { beforeSnapshot } from './modes-ahead.ts';
import type { Outcomes } from './outcomes.ts';
import { Pipelining } from './pipelining.ts';
import { Recovery } from './recovery.ts';
import { type Dispatch, Sender } from './sender.ts';
import { codeMayReset, mayLackRights } from './resets.ts';
import { routeOf } from './route.ts';
import type { SessionLoop, SessionParts } from './session-parts.ts';
import { asksForSettings, hasStrangeNames, tellNames } from './setting-names.ts';
import { isFinal, RECONNECT_MS } from './session-start.ts';
import { Staying } from './staying.ts';

const changesTables = ({ reason }: Statement): boolean =>
  reason.code === 'ddl' || reason.code === 'maintenance' || reason.code === 'lock-table';

/** Takes the head of a session's queue to the server that should run it: checks out a connection, applies the session's state, and sends the request. */
export class Dispatcher {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #ride: LaneRide;
  readonly #loop: SessionLoop;
  readonly #recovery: Recovery;
  readonly #sender: Sender;
  readonly #staying: Staying;
  readonly #pipelining = new Pipelining();

  constructor(parts: SessionParts, wait: HeadWait, ride: LaneRide, outcomes: Outcomes, loop: SessionLoop) {
    this.#parts = parts;
    this.#wait = wait;
    this.#ride = ride;
    this.#loop = loop;
    this.#recovery = new Recovery(parts, wait);
    this.#sender = new Sender(parts, wait, loop, this.#recovery);
    this.#staying = new Staying(parts, wait, this.#sender, outcomes);
  }

  readonly #suits = (connection: ServerConnection): boolean =>
    !hasStrangeNames(connection, this.#parts.state, null) && !this.#hasOthersRows(connection);

  dispatch(unit: ClientUnit): Dispatch {
    const { context, classifier, state, flights, servers } = this.#parts;
    if (unit.behind !== null) {
      if (flights.size > 0) return 'blocked';
      unit.skipped = unit.behind.skipped;
      unit.behind = null;
    }
    if (unit.sent === 0) {
      state.settings.restore(servers.user.defaults.restored);
      judgeAnew(unit, classifier);
      unit.parsesAnew ||= state.parsesAnew(performance.now());
    }
    if (state.unaudited.length > 0 && flights.size === 0) return this.#wait.during(this.#recovery.auditInHindsight());
    if (unit.suspectedSince !== null)
      return flights.size > 0 ? 'blocked' : this.#wait.during(this.#recovery.clear(unit, unit.suspectedSince));
    if (unit.lostCommit !== null) return flights.size > 0 ? 'blocked' : this.#wait.during(this.#recovery.findOut(unit, unit.lostCommit));
    if (unit.mayHaveOnlyRead) return flights.size > 0 ? 'blocked' : this.#wait.during(this.#recovery.proveRead(unit));
    if (unit.isLostBegin) return flights.size > 0 ? 'blocked' : this.#wait.during(this.#recovery.proveRepeatable(unit));
    const behind = flights.last;
    if (unit.sent === 0 && behind?.from.expectations.isMidCopy === true) return this.#sender.send(unit, behind.from, 'behind a COPY');
    if (unit.sent === 0 && this.#pipelining.mustWait(unit, behind, state.settings)) return 'blocked';
    if (unit.sent === 0 && behind === undefined) this.#prepareForResets(unit);
    if (unit.sent === 0 && behind !== undefined && this.#mayMeetOthers(unit, behind.from)) return 'blocked';
    const isStandby = writesElsewhere(context.watch.topology) !== null;
    const status = this.#sender.predictedStatus;
    const on = status === 'I' ? null : (flights.last?.from ?? state.transaction?.on ?? null);
    const cluster = isStandby ? 'standby' : 'takes-writes';
    const route = routeOf(unit, state, { isBusy: flights.size > 0, status, transactionOn: on?.role ?? null, cluster });
    switch (route.kind) {
      case 'await':
        return 'blocked';
      case 'continue':
        return this.#staying.inGroup(unit);
      case 'router':
        return this.#answerHere(unit);
      default:
    }
    const learning = this.#learn(unit, on);
    if (learning !== null) return this.#wait.until(unit, learning);
    switch (route.kind) {
      case 'transaction-replica':
        return this.#staying.inTransaction(unit, on as ServerConnection);
      case 'move':
        return flights.size > 0 ? 'blocked' : this.#staying.move(unit, on as ServerConnection, route.because);
      case 'primary': {
        const holding = this.#holdReads(unit);
        return holding === null ? this.#toPrimary(unit, route.because) : this.#wait.until(unit, holding);
      }
      case 'read':
        if (unit.isUnproven && !isStandby) return this.#toPrimary(unit, 'the definitions of the database have just changed');
        return this.#read(unit, route.level);
      default:
        return route satisfies never;
    }
  }

  /** Returns true if the request could observe state that other clients left on this connection. That state can be cleaned up only while nothing is in flight. */
  #mayMeetOthers(unit: ClientUnit, on: ServerConnection): boolean {
    const { servers, state } = this.#parts;
    if (on.role === 'primary' && on.sequencesOf !== servers && (this.#asksSequences(unit) || runsTexts(unit))) return true;
    if (on.settingNames.size + state.settingNames.size === 0 || this.#sender.predictedStatus !== 'I') return false;
    return (on.settingNames.size < state.settingNames.size || hasStrangeNames(on, state, unit)) && this.#asksForSettings(unit);
  }

  /** Switches to connections that log in with the client's startup settings, if a RESET could otherwise leave the request running with the server's defaults (see resets.ts). */
  #prepareForResets(unit: ClientUnit): void {
    const { evidence, servers, state } = this.#parts;
    const { base } = state.settings;
    if (servers.areLoggedInWith(base) || state.isPlaced || state.pins.holds || servers.user.logins !== 'shared') return;
    if (mayLackRights(unit, state.settings) || codeMayReset(unit, state.status, evidence.facts.evidence?.resets, base))
      servers.logInWith(base);
  }

  /** Starts a catalog lookup for the unknown names in the request. A read waits for the lookup, or for a refresh after DDL, as long as it would wait for a replica; after that it goes to the primary. Returns null if there is nothing to wait for. */
  #learn(unit: ClientUnit, on: ServerConnection | null): Promise<void> | null {
    const { context, evidence, flights } = this.#parts;
    const names = unknownNames(unit);
    const isLearning = evidence.use(names);
    unit.isUnproven = evidence.isInDoubt;
    if (!isLearning || unit.hasWaitedForCatalog || flights.size > 0 || on !== null || !looksLikeRead(unit)) return null;
    unit.hasWaitedForCatalog = true;
    const { freshWaitMs } = context.options;
    return evidence.isDueWithin(freshWaitMs) ? evidence.learned(freshWaitMs) : null;
  }

  /** Makes DDL wait for reads running on replicas, as it would on a single server. Otherwise its replay would cancel those reads. Returns null if there is nothing to wait for. */
  #holdReads(unit: ClientUnit): Promise<void> | null {
    const { context, flights } = this.#parts;
    if (unit.hasWaitedForReads || flights.size > 0 || !unit.statements.some(changesTables)) return null;
    unit.hasWaitedForReads = true;
    return context.longReads.hold();
  }

  #answerHere(unit: ClientUnit): Dispatch {
    const { own, queue } = this.#parts;
    const later = own.answer(unit);
    if (later === null) return 'served';
    return this.#wait.during(
      later.then(results => {
        if (results === null || queue.head !== unit) return;
        if (results instanceof RouterFailure) own.failStatement(unit, results);
        else own.give(unit, results);
        queue.served(unit);
      }),
    );
  }

  #refuse(unit: ClientUnit, failure: RouterFailure): Dispatch {
    this.#parts.own.fail(unit, failure);
    return 'served';
  }

  // ---- Requests for the primary

  #toPrimary(unit: ClientUnit, because: string): Dispatch {
    const { context, client, state, servers, flights } = this.#parts;
    const last = flights.last;
    if (last !== undefined && last.from.role !== 'primary') return 'blocked';
    const { term, primary, isFull } = context.watch.topology;
    if (isFull && primary.kind === 'open' && !state.isPlaced && unit.texts.some(text => needsRoom(text.unit)))
      return last === undefined ? this.#refuse(unit, diskFull(primary.server.id)) : 'blocked';
    let connection = servers.primary;
    if (connection === null && last === undefined && primary.kind === 'open' && state.pins.channels.size === 0) {
      connection = servers.takePrimary(primary.server, term, state.settings.current, this.#suits);
    }
    const isUsable = connection !== null && !connection.lost && connection.term === term;
    const isOpenThere = last === undefined ? state.isPlaced : last.after !== 'I';
    if (isUsable && (primary.kind === 'open' || (primary.kind === 'draining' && isOpenThere))) {
      const usable = connection as ServerConnection;
      if (last === undefined) {
        const preparation = this.#preparePrimary(unit, usable);
        if (preparation !== null) return this.#wait.during(preparation.catch(error => unlessLost(usable, error as Error)));
        if (!this.#sender.isElsewhere(unit)) client.tellSettings(usable.parameters);
      }
      return this.#sender.send(unit, usable, because);
    }
    if (last !== undefined) return 'blocked';
    if (primary.kind === 'open' && connection === null) return this.#wait.during(this.#openPrimary(unit, primary.server, term));
    if (connection !== null && connection.idle && !state.pins.holds) servers.release(connection);
    const elsewhere = writesElsewhere(context.watch.topology);
    if (elsewhere !== null) return this.#refuse(unit, standbyCluster(elsewhere));
    return this.#wait.during(this.#wait.forTopology(unit));
  }

  /** Starts the next preparation step that an idle connection needs before it can run the request. Returns null if the connection is ready. */
  #preparePrimary(unit: ClientUnit, connection: ServerConnection): Promise<void> | null {
    const { state, servers } = this.#parts;
    const { settings } = state;
    // currval() and lastval() must not return values that another client generated.
    const ahead = state.status !== 'E' && connection.sequencesOf !== servers ? beforeSnapshot(unit, state) : null;
    if (ahead !== null) {
      const asks = this.#asksSequences(unit);
      if (asks) connection.pool?.sequencesAreAsked();
      const other = connection.sequencesOf;
      if (asks || (other !== null && (other.hasEnded || connection.pool?.keepsSequences === true || runsTexts(unit)))) {
        const discard = ahead === '' ? 'DISCARD SEQUENCES' : `${ahead}; DISCARD SEQUENCES`;
        return connection.ask(discard).then(() => void (connection.sequencesOf = servers));
      }
    }
    if (state.isPlaced) return null;
    const isNew = connection.lastSession !== servers;
    if (connection.tainted && isNew) return resetSettings(connection);
    if (!connection.applied.equals(settings.current)) return this.#adopt(connection);
    if (this.#hasOthersRows(connection) && !connection.isNew) {
      servers.renew(connection);
      return Promise.resolve();
    }
    if (this.#hasOthersPlans(connection)) return this.#forgetPlans(connection);
    // The status of an untracked commit cannot be resolved after a loss, so first check that the connection did not die while it was idle in the pool.
    if (!connection.isSeenAlive && commitsUnasked(unit)) {
      connection.isSeenAlive = true;
      return connection.ask('').then(() => undefined);
    }
    if (connection.settingNames.size + state.settingNames.size === 0 || !this.#asksForSettings(unit)) return null;
    if (!connection.isNew && !state.pins.holds && hasStrangeNames(connection, state, unit)) {
      servers.renew(connection);
      return Promise.resolve();
    }
    return tellNames(connection, state);
  }

  /** Returns true if server-side code has cached plans on this connection that were made for another client, and may embed values that were valid only for that client. */
  #hasOthersPlans(connection: ServerConnection): boolean {
    const { evidence, servers } = this.#parts;
    if (connection.lastSession === null || connection.lastSession === servers) return false;
    return connection.hasOldPlans || evidence.facts.evidence?.keepsPast === true;
  }

  async #forgetPlans(connection: ServerConnection): Promise<void> {
    await forgetPlans(connection);
    connection.lastSession = this.#parts.servers;
  }

  /** Returns true if server-side code on this connection resolved its variables' table types under another search path. The backend keeps those types. */
  #hasOthersRows({ codePath, lastSession, onlySession }: ServerConnection): boolean {
    const { evidence, servers, state } = this.#parts;
    const isOwn = onlySession === servers || (lastSession === servers && state.pins.holds);
    if (codePath === null || isOwn || evidence.facts.evidence?.namesRows !== true) return false;
    return codePath !== pathOf(state.settings.current);
  }

  #asksSequences({ effects, statements }: ClientUnit): boolean {
    if (effects.some(({ kind }) => kind === 'read-sequence-state')) return true;
    const codeAsks = this.#parts.evidence.facts.evidence?.asksSequences ?? false;
    // Check before any transaction starts on the connection, because it may be too late inside one.
    const { status, isPlaced } = this.#parts.state;
    return codeAsks && ((status === 'T' && !isPlaced) || statements.some(({ kind }) => kind !== 'session' && kind !== 'transaction'));
  }

  #asksForSettings(unit: ClientUnit): boolean {
    const { evidence, state } = this.#parts;
    return asksForSettings(unit, state.status !== 'I', evidence.facts.evidence?.asksForSettings ?? false);
  }

  /** Applies the session's settings to the connection. If this session's role may not undo what another client set, the connection is discarded and another one is used. */
  async #adopt(connection: ServerConnection): Promise<void> {
    const { servers, state } = this.#parts;
    const isOwn = connection.lastSession === servers && state.pins.holdReads;
    try {
      await (isOwn ? restoreSettings : applySettings)(connection, state.settings.current);
    } catch (error) {
      if (connection.lost) throw error;
      if (error instanceof StatementRefused && error.fields.code === '42602' && !connection.isNew) {
        state.pins.add('loaded libraries');
        servers.renew(connection);
        return;
      }
      if (connection.applied === SettingsSet.EMPTY) throw error;
      servers.forget(connection);
      connection.owner = null;
      connection.destroy(error as Error);
    }
  }

  async #openPrimary(unit: ClientUnit, server: RoutableServer, term: number): Promise<void> {
    try {
      const connection = await this.#wait.forConnection(unit, server, 'primary', term);
      await listenAgain(connection, this.#parts.state.pins.channels);
    } catch (error) {
      if (error instanceof Superseded) return;
      // The session could never get a connection again, so the application must reconnect.
      if (error instanceof DatabaseReplaced) return this.#loop.fail(new RouterFailure(error.fields));
      if (isFinal(error)) this.#wait.fail(unit, new RouterFailure({ ...error.fields, severity: 'ERROR' }));
      else await this.#wait.forTopology(unit, RECONNECT_MS);
    }
  }

  // ---- Reads for any server that is fresh enough

  #read(unit: ClientUnit, asked: ConsistencyLevel | null): Dispatch {
    const { context, state, servers, flights } = this.#parts;
    const { freshness } = context;
    const { wishes, causality, settings } = state;
    unit.need ??= freshness.needNow();
    const level = asked ?? state.levelOf(unit);
    const last = flights.last;
    const untilDueMs =
      last === undefined && level.kind !== 'eventual' && unit.texts.some(text => text.unit.asksTime)
        ? unit.arrivedAtMs + freshness.clocksBehindMs - performance.now()
        : 0;
    if (untilDueMs > context.options.freshWaitMs) return this.#toPrimary(unit, 'asks for the time, and the clocks of replicas are behind');
    if (untilDueMs > 0) return this.#wait.until(unit, new Promise(resolve => void setTimeout(resolve, untilDueMs)));
    if (last !== undefined) {
      const follows =
        last.from.role === 'replica' &&
        !last.split &&
        last.from.applied.equals(settings.current) &&
        freshness.mayFollow(last.from.member, level, unit.need, causality);
      if (follows) return this.#sender.send(unit, last.from, describeRoute('fresh-replica'));
      const isPending = level.kind === 'strong' && last.from.role === 'replica' && freshness.isPending(unit.need);
      return isPending ? this.#wait.during(freshness.untilTold(unit.need)) : 'blocked';
    }
    const { replica } = servers;
    if (replica !== null && freshness.mayFollow(replica.member, level, unit.need, causality)) {
      return this.#onReplica(unit, replica, describeRoute('fresh-replica'));
    }
    if (replica !== null) servers.release(replica);
    const now = performance.now();
    if (unit.beganAtMs === 0) unit.beganAtMs = now;
    const isQuick = this.#ride.mayCarry(unit);
    const joins = isQuick ? context.lanes.gathering(servers.user, settings.current) : null;
    const request = { wish: wishes.route, level, waitedMs: now - unit.beganAtMs, joins };
    const foreseen = isQuick ? freshness.foresee(request, unit.need, causality) : null;
    if (foreseen !== null) {
      const ride = this.#ride.carry(unit, foreseen.server, 'replica', describeRoute('fresh-replica'), foreseen);
      if (ride === 'rides') return 'served';
      if (ride !== 'no-room') return this.#wait.during(ride);
    }
    return this.#follow(unit, freshness.choose(request, unit.need, causality));
  }

  #follow(unit: ClientUnit, choice: Choice): Dispatch {
    switch (choice.kind) {
      case 'primary':
        return this.#readOnPrimary(unit, choice.server, describeRoute(choice.reason));
      case 'replica':
        return this.#toReplica(unit, choice.replica.server, describeRoute(choice.reason));
      case 'wait-probe':
      case 'wait-replay':
        return this.#wait.until(unit, this.#parts.context.freshness.until(choice));
      case 'hold':
        return this.#wait.during(this.#wait.forTopology(unit));
      case 'error':
        return this.#refuse(unit, this.#failureOf(choice.reason));
      default:
        return choice satisfies never;
    }
  }

  #failureOf(reason: RouteReason): RouterFailure {
    const elsewhere = writesElsewhere(this.#parts.context.watch.topology);
    if (elsewhere === null) return noServer(describeRoute(reason));
    if (reason === 'standby-level') return standbyLevel(elsewhere);
    return reason === 'standby-cluster' ? standbyCluster(elsewhere) : noServer(describeRoute(reason));
  }

  /** Sends a read to the primary although any server could run it, on a lane if possible. */
  #readOnPrimary(unit: ClientUnit, server: RoutableServer, because: string): Dispatch {
    const ridden = this.#parts.servers.primary === null ? this.#toLane(unit, server, 'primary', because) : null;
    return ridden ?? this.#toPrimary(unit, because);
  }

  /** Returns null if the read needs a dedicated connection. */
  #toLane(unit: ClientUnit, server: RoutableServer, role: ServerRole, because: string): Dispatch | null {
    const ride = this.#ride.mayCarry(unit) ? this.#ride.carry(unit, server, role, because) : 'no-room';
    if (ride === 'no-room') return null;
    if (ride !== 'rides') return this.#wait.during(ride);
    this.#sender.noteHold(unit);
    return 'served';
  }

  #toReplica(unit: ClientUnit, server: RoutableServer, because: string): Dispatch {
    const { context, state, servers } = this.#parts;
    const { term } = context.watch.topology;
    const ridden = this.#toLane(unit, server, 'replica', because);
    if (ridden !== null) return ridden;
    const connection = servers.take(server, 'replica', term, state.settings.current, this.#suits);
    return connection === null ? this.#wait.during(this.#openReplica(unit, server, term)) : this.#onReplica(unit, connection, because);
  }

  #onReplica(unit: ClientUnit, connection: ServerConnection, because: string): Dispatch {
    const { state, servers } = this.#parts;
    if (!connection.applied.equals(state.settings.current)) return this.#wait.during(this.#patchReplica(unit, connection));
    if (this.#hasOthersRows(connection) && !connection.isNew) {
      servers.renew(connection);
      return this.#wait.during(Promise.resolve());
    }
    if (this.#hasOthersPlans(connection)) {
      return this.#wait.during(this.#forgetPlans(connection).catch(error => unlessLost(connection, error as Error)));
    }
    if (connection.settingNames.size + state.settingNames.size > 0 && this.#asksForSettings(unit)) {
      if (!connection.isNew && hasStrangeNames(connection, state, unit)) {
        servers.renew(connection);
        return this.#wait.during(Promise.resolve());
      }
      const telling = tellNames(connection, state);
      if (telling !== null) return this.#wait.during(telling);
    }
    return this.#sender.send(unit, connection, because);
  }

  async #openReplica(unit: ClientUnit, server: RoutableServer, term: number): Promise<void> {
    try {
      await this.#wait.forConnection(unit, server, 'replica', term);
    } catch (error) {
      if (error instanceof BehindLogin) unit.primaryBecause = error.message;
      if (error instanceof Superseded) return;
      if (error instanceof RouterFailure) return this.#wait.fail(unit, error);
      this.#parts.context.freshness.failed(server.id, 'not-started');
      unit.openingsFailed += 1;
      const hopeless = unit.openingsFailed >= MAX_ATTEMPTS || error instanceof LoginRefused;
      if (hopeless) unit.primaryBecause = `${server.id} could not be connected to: ${(error as Error).message}`;
    }
  }

  async #patchReplica(unit: ClientUnit, connection: ServerConnection): Promise<void> {
    const { state } = this.#parts;
    try {
      await applySettings(connection, state.settings.current);
    } catch (error) {
      unit.primaryBecause = `${connection.member} does not take the session's settings: ${(error as Error).message}`;
      // The replica rejects the session's settings, so reads stay on the primary.
      if (connection.lost) return;
      if (connection.applied === SettingsSet.EMPTY) state.refusedByReplicas = state.settings.current;
      else connection.destroy(error as Error);
    }
  }
}

const commitsUnasked = (unit: ClientUnit): boolean =>
  mayCommitMidway(unit) || (unit.kind === 'query' && unit.statements.length > 1 && mayCommit(unit, 'I', false));

/** Ignores the error if the connection was lost. The statement has not been sent yet, so another connection or the next primary can run it. */
function unlessLost(connection: ServerConnection, error: Error): void {
  if (!connection.lost) throw error;
}

/** Code with session side effects may run SQL that the router has not seen, including currval() and lastval(). */
const runsTexts = ({ texts }: ClientUnit): boolean => texts.some(({ unit }) => unit.leaves === 'state' || unit.leaves === 'unknown');
