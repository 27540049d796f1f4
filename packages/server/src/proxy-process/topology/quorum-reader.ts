// Performs quorum reads: reads the cluster state from the store, and then asks the synchronous standbys where their WAL
// ends. `core/src/failover/election/quorum-read.ts` decides, and explains why the order matters.

import { STARTUP_PROCESS_SQL } from '@understudy/core/activity';
import {
  type ClusterState,
  formatLsn,
  type MemberId,
  type MemberReport,
  type MemberSpec,
  maxLsn,
  parseLsn,
  type Store,
} from '@understudy/core/cluster';
import { computeQuorumFloor, findQuorumReadObstacle, type WalEndAnswer } from '@understudy/core/failover';
import type { QuorumReadResult } from '@understudy/core/routing';
import { raceTimeout } from '@understudy/os';
import { UNSAFE_COMMIT_DEFAULTS_SQL } from '@understudy/postgres/config';
import type { ProxyOptions } from '@understudy/proxy/options';
import {
  type BackendConnection,
  connectAsRouterRole,
  PreparedInternalQuery,
  START_TIME_SQL,
  StatementRefused,
} from '@understudy/router';

/** The limit for one request of either step. */
const STEP_TIMEOUT_MS = 500;
/** The connections to the members are closed when there has been no quorum read for this long. */
const IDLE_TIMEOUT_MS = 5_000;
/** A member that owes this many responses is not asked again until it has caught up. */
const MAX_PENDING_RESPONSES = 64;

/**
 * The replay position is read last, because a new timeline sets the received position back to the start of a segment.
 * The primary's report shows a lowered default only after its agent's next check, so the replica is asked as well.
 */
const POSITIONS = new PreparedInternalQuery(
  `SELECT ${START_TIME_SQL}, pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), EXISTS (${UNSAFE_COMMIT_DEFAULTS_SQL})`,
);
const WAITS_FOR_WAL = new PreparedInternalQuery(`SELECT waits_for_wal FROM (${STARTUP_PROCESS_SQL}) AS startup`);
const LAST_RECORD_END = new PreparedInternalQuery('SELECT understudy.last_record_end($1, $2)');

type ReportLookup = (id: MemberId) => MemberReport | undefined;
type Answer = WalEndAnswer & { readonly hasLoweredDefault: boolean };

/** One worker's quorum reads. It has a connection to each member that it has recently asked. */
export class QuorumReader {
  readonly #store: Pick<Store, 'read'>;
  readonly #options: () => ProxyOptions;
  readonly #connections = new Map<string, Promise<BackendConnection>>();
  #idleTimer: NodeJS.Timeout | null = null;

  /** @param options Returns the current options, since passwords and certificates are rotated. */
  constructor(store: Pick<Store, 'read'>, options: () => ProxyOptions) {
    this.#store = store;
    this.#options = options;
  }

  /**
   * See `TopologySource.readQuorum`.
   *
   * @param known The router's copy of the state. It can rule a quorum read out, but never prove one.
   */
  async read(known: ClusterState, getReport: ReportLookup): Promise<QuorumReadResult> {
    const knownObstacle = findQuorumReadObstacle(known, getReport);
    if (knownObstacle !== null) return { obstacle: knownObstacle };
    (this.#idleTimer ??= setTimeout(() => this.end(), IDLE_TIMEOUT_MS).unref()).refresh();
    // The read may first have to wait for one that another worker has begun.
    const current = await raceTimeout(this.#store.read(), 2 * STEP_TIMEOUT_MS).catch(() => null);
    if (current === null) return { obstacle: 'the store does not answer' };
    const obstacle = findQuorumReadObstacle(current.state, getReport);
    return obstacle === null ? await this.#askCohort(current.state, getReport) : { obstacle };
  }

  end(): void {
    for (const opening of this.#connections.values())
      opening.then(
        connection => connection.end(),
        () => undefined,
      );
    this.#connections.clear();
  }

  /** Resolves as soon as the answers suffice. */
  async #askCohort(state: ClusterState, getReport: ReportLookup): Promise<QuorumReadResult> {
    const { cohort, timeline } = state.rule!;
    const answers: Answer[] = [];
    const result = new Promise<QuorumReadResult | null>(resolve => {
      const asked = cohort.map(async id => {
        const answer = await this.#ask(state.members[id]!, timeline);
        if (answer === null) return;
        if (answer.hasLoweredDefault) resolve({ obstacle: 'synchronous_commit is lowered for a role or a database' });
        answers.push(answer);
        const floor = computeQuorumFloor(state, getReport, answers);
        if (floor !== null) resolve({ floor });
      });
      void Promise.allSettled(asked).then(() => resolve(null));
    });
    const obstacle = `too few of the synchronous standbys (${cohort.join(', ')}) can tell where their WAL ends`;
    return (await raceTimeout(result, STEP_TIMEOUT_MS)) ?? { obstacle };
  }

  /** Rejects if the member cannot be reached. */
  async #ask(member: MemberSpec, timeline: number): Promise<Answer | null> {
    const connection = await this.#connect(member);
    if (connection.pendingResponses.size >= MAX_PENDING_RESPONSES) return null;
    const onTimeout = (): void => connection.destroy(new Error('the server did not answer in time'));
    const timer = setTimeout(onTimeout, this.#options().connectTimeoutMs);
    return await askForWalEnd(connection, member.id, timeline).finally(() => clearTimeout(timer));
  }

  #connect({ id, host, port }: MemberSpec): Promise<BackendConnection> {
    const key = `${id} ${host} ${port}`;
    const existing = this.#connections.get(key);
    if (existing !== undefined) return existing;
    const opening = connectAsRouterRole({ host, port }, this.#options(), { member: id });
    const forget = (): void => void (this.#connections.get(key) === opening && this.#connections.delete(key));
    opening.then(({ socket }) => socket.once('close', forget), forget);
    this.#connections.set(key, opening);
    return opening;
  }
}

/**
 * Returns null while a restarted replica still replays the WAL on its disk, because it would report too little. It has
 * read all of that WAL once it has requested streaming or waits for WAL; see `computeWalEnd`.
 */
async function askForWalEnd(connection: BackendConnection, id: MemberId, timeline: number): Promise<Answer | null> {
  let [row] = await POSITIONS.run(connection);
  if (!row?.[1]) {
    if ((await WAITS_FOR_WAL.run(connection))[0]?.[0] !== 't') return null;
    [row] = await POSITIONS.run(connection);
  }
  const [startedAtMs, received, replayed, hasLoweredDefault] = row ?? [];
  if (!replayed) return null;
  const [receivedLsn, replayedLsn] = [parseLsn(received ?? replayed), parseLsn(replayed)];
  const lsn = receivedLsn > replayedLsn ? await findLastRecordEnd(connection, timeline, receivedLsn) : replayedLsn;
  return {
    id,
    startedAtMs: Number(startedAtMs),
    lsn: maxLsn(lsn, replayedLsn),
    hasLoweredDefault: hasLoweredDefault === 't',
  };
}

/** Only a primary can repair a dropped function. Without it, `receivedLsn` is safe, but may not be reached. */
async function findLastRecordEnd(
  connection: BackendConnection,
  timeline: number,
  receivedLsn: bigint,
): Promise<bigint> {
  try {
    return parseLsn((await LAST_RECORD_END.run(connection, [String(timeline), formatLsn(receivedLsn)]))[0]![0]!);
  } catch (error) {
    if (error instanceof StatementRefused) return receivedLsn;
    throw error;
  }
}
