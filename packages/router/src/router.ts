// The router's top-level object, used by both the proxy and the in-process client. It creates the components that sessions share (pools, lanes, freshness tracking, catalog caches) and forwards topology changes to them.

import { newSessionCausality } from '@understudy/core/routing';
import type { SqlParser } from '@understudy/core/sql';
import { Freshness } from './freshness/freshness.ts';
import type { SharedCommits } from './freshness/shared-commits.ts';
import { Lanes } from './lanes/lanes.ts';
import type { RouterOptions } from './options.ts';
import type { ServerAddress } from './servers/dial.ts';
import { PoolUsers } from './servers/pool-users.ts';
import { Pools } from './servers/pools.ts';
import { Greetings } from './session/greetings.ts';
import { TimeLimits } from './session/limits.ts';
import { LongReads } from './session/long-reads.ts';
import { Session, type SessionRequest } from './session/session.ts';
import type { SessionContext } from './session/session-context.ts';
import { Databases } from './statements/databases.ts';
import type { StatementWatch } from './telling/statement-watch.ts';
import { InterruptedWork } from './telling/interrupted-work.ts';
import type { StatsCounter } from './telling/stats.ts';
import { ClusterWatch } from './topology/hold.ts';
import type { RouterEvent, TopologySource } from './topology/ports.ts';

/** Maximum time that startup waits for the servers to report their WAL positions. */
const FIRST_POSITIONS_MS = 500;

/** The configuration and services that the proxy or the in-process client provides to its router. */
export interface RouterRequest {
  /** Components read these options on every use. The owner may change them in place, and must then call {@link Router.onOptions}. */
  readonly options: RouterOptions;
  readonly source: TopologySource;
  readonly parser: SqlParser;
  readonly onEvent: (event: RouterEvent) => void;
  /** Called after the router has applied a new topology. */
  readonly onTopology: () => void;
  readonly stats: StatsCounter;
  readonly statements: StatementWatch;
  readonly commits: SharedCommits;
  readonly peers: SessionContext['peers'];
  readonly tables: SessionContext['tables'];
}

/** Serves the sessions of authenticated clients, and routes each statement to the appropriate server. */
export class Router {
  readonly context: SessionContext;
  /** The user and database pairs for which sessions can be created. */
  readonly users: PoolUsers;
  readonly #longReads: LongReads;
  readonly #limits: TimeLimits;
  readonly #interrupted: InterruptedWork;
  readonly #sessions = new Set<Session>();
  readonly #onTopology: () => void;

  constructor({ options, source, parser, onEvent, onTopology, stats, statements, commits, peers, tables }: RouterRequest) {
    const freshness: Freshness = new Freshness(options, source.current(), commits, server => pools.connectionsTo(server));
    source.onSourcePosition?.((lsn, atMs) => freshness.lag.sample(lsn, atMs));
    this.#interrupted = new InterruptedWork(stats.retries, (term, counts) => onEvent({ kind: 'interrupted', term, counts }));
    const watch = new ClusterWatch(
      source,
      options,
      () => this.#follow(),
      event => {
        if (event.kind === 'switched') this.#interrupted.switched(event.term);
        onEvent(event);
      },
    );
    const pools = new Pools(options, (member, need) => freshness.hasReplayed(member, need));
    this.users = new PoolUsers(() => {
      // A change to these logins must reach a replica before that replica serves them.
      freshness.noteCommit(newSessionCausality());
      return freshness.needNow();
    });
    this.context = {
      options,
      watch,
      freshness,
      stats,
      statements,
      peers,
      onEvent,
      databases: new Databases(options, parser, () => this.addresses),
      pools,
      lanes: new Lanes(pools, options),
      greetings: new Greetings(),
      longReads: { hold: () => this.#longReads.hold() },
      tables,
    };
    this.#onTopology = onTopology;
    this.#limits = new TimeLimits(options, () => this.#sessions);
    this.#limits.start();
    this.#longReads = new LongReads(this.context, () => this.#sessions);
    this.#longReads.start();
  }

  /** Starts polling the servers' WAL positions. Resolves when all have responded, or after a short timeout. */
  async start(): Promise<void> {
    const impatient = new Promise<void>(resolve => setTimeout(resolve, FIRST_POSITIONS_MS).unref());
    await Promise.race([this.context.freshness.start(), impatient]);
  }

  /** Addresses of all servers, the primary first. */
  get addresses(): readonly ServerAddress[] {
    const { primary, replicas } = this.context.watch.topology;
    return primary.kind === 'absent' ? replicas : [primary.server, ...replicas];
  }

  /** Creates a session for an authenticated client. The session starts serving when its `begin` method is called. */
  session(request: Omit<SessionRequest, 'context'>): Session {
    const session = new Session({
      ...request,
      context: this.context,
      onEnd: () => {
        this.#sessions.delete(session);
        request.onEnd();
      },
    });
    this.#sessions.add(session);
    return session;
  }

  /** Applies options that were changed in place. */
  onOptions(): void {
    const { freshness, databases, pools } = this.context;
    this.#limits.start();
    freshness.onOptions();
    databases.onOptions();
    pools.onOptions();
  }

  /** Closes all connections to the servers. The caller must end the sessions first. */
  stop(): void {
    const { watch, freshness, databases, lanes, pools } = this.context;
    this.#limits.stop();
    this.#interrupted.stop();
    this.#longReads.stop();
    watch.stop();
    freshness.stop();
    databases.stop();
    lanes.stop();
    pools.stop();
  }

  #follow(): void {
    const { watch, freshness, pools, lanes, databases } = this.context;
    databases.onTopology();
    freshness.follow(watch.topology);
    pools.onTopology(watch.topology);
    lanes.onTopology(watch.topology);
    for (const session of this.#sessions) session.onTopology();
    this.#onTopology();
  }
}
