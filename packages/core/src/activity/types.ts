// The rows of the list of clients. The fields of `ActivityResponse` and `StopResult` are a public interface.

/** A client, as its router sees it. */
export interface RouterClient {
  /** The process ID that the client got at its login. A server's own client has `MEMBER/PID`. */
  readonly id: string;
  /** `HOST:PORT`, or `local`. */
  readonly clientAddress: string;
  readonly application: string;
  readonly role: string;
  readonly database: string;
  readonly tls: boolean;
  readonly connectedMs: number;
  /** As in pg_stat_activity, or `replication`. */
  readonly state: string;
  readonly stateAgeMs: number;
  /** An opaque value that changes with each statement. */
  readonly stateTag: string;
  readonly transactionAgeMs: number | null;
  /** An opaque value that changes with each transaction. Outside a transaction, it changes with each statement. */
  readonly transactionTag: string;
  /** The cause of a wait, on a server (`Lock:relation`) or in the router (`Router:ServerConnection`). */
  readonly waitEvent: string | null;
  /** The kinds of state that keep the client on its connection to the primary. */
  readonly pins: readonly string[];
  /** The server that ran the last statement, and the reason. Empty if there is none. */
  readonly lastRoute: string;
  /** The current or last statement, with `$1`, `$2` and so on for its constants. */
  readonly statement: string;
}

/** A client in a worker's answer. */
export interface ReportedClient extends RouterClient {
  /** True if the statement that was last cancelled has run to its end all the same. */
  readonly hasOutlivedCancel?: boolean | undefined;
}

/** A client of a router or of a server, joined with its backends. */
export interface SessionActivity extends RouterClient {
  /** Null for a direct connection, and for a backend that no client holds. */
  readonly proxy: string | null;
  /** The proxy's worker, numbered from 1. */
  readonly worker: number | null;
  /** The server processes that the client has to itself, as `MEMBER/PID`. */
  readonly backends: readonly string[];
  /** The IDs of the sessions that wait for a lock behind this one, on any member. */
  readonly blocks: readonly string[];
  /** IDs of sessions, `replay` or `prepared transaction`. */
  readonly blockedBy: readonly string[];
  readonly blocksReplay: 'yes' | 'probably' | 'no';
}

/** Selects the sessions that match every field that is given. */
export interface ClientFilter {
  /** Each is a session's ID, or `MEMBER/PID` for the session that has this backend. */
  readonly ids?: readonly string[] | undefined;
  readonly application?: string | undefined;
  /** `HOST` or `HOST:PORT`. */
  readonly address?: string | undefined;
  readonly role?: string | undefined;
  readonly database?: string | undefined;
  /** Idle for at least this long, in a transaction or not. */
  readonly idleForMs?: number | undefined;
  readonly inTransaction?: true | undefined;
  readonly pinned?: true | undefined;
  /** A client of a router, as opposed to a direct connection to a server. */
  readonly routed?: true | undefined;
  /** At the head of a lock queue, in a transaction or state that is at least a second old. */
  readonly blocking?: true | undefined;
}

/** The sessions of one application on one host. */
export interface ClientGroup {
  readonly application: string;
  readonly address: string;
  readonly clients: number;
  readonly active: number;
  readonly idleInTransaction: number;
  readonly pinned: number;
}

/** The sources that did not answer, each with the reason. */
export interface ActivityGaps {
  readonly missingMembers: readonly string[];
  readonly missingProxies: readonly string[];
}

/** The response of GET /activity. */
export interface ActivityResponse extends ActivityGaps {
  /** The number of matching sessions, which exceeds the length of `sessions` if a limit applies. */
  readonly total: number;
  /** The 20 largest groups. */
  readonly groups: readonly ClientGroup[];
  /** Blockers come first, then transactions, pinned sessions and idle ones. In each class the oldest comes first. */
  readonly sessions: readonly SessionActivity[];
}

export type ActivityAction = 'cancel' | 'terminate';

/** What a list showed about the work of a session. */
export type ListedWork = Pick<RouterClient, 'state' | 'stateTag' | 'transactionTag'>;

export interface StopRequest extends ClientFilter {
  /** With one ID: the request is refused if the session has gone on to other work since that list. */
  readonly listedAs?: ListedWork | undefined;
  readonly action: ActivityAction;
  readonly dryRun?: boolean | undefined;
}

/** The response of POST /activity. Its list has the selected sessions, as they were before the action. */
export interface StopResult extends ActivityResponse {
  readonly message: string;
  /** The number of sessions or statements that were seen to end. */
  readonly stopped: number;
}

/** A row of `BACKENDS_SQL`. */
export interface ServerBackend extends Omit<RouterClient, 'id' | 'pins' | 'lastRoute'> {
  readonly pid: number;
  /**
   * `protected` processes belong to Understudy or to PostgreSQL, and are never signalled. `background` is autovacuum,
   * or a router's internal connection under a user's role.
   */
  readonly kind: 'user' | 'background' | 'protected' | 'startup';
  /** The result of pg_blocking_pids(), in which 0 is a prepared transaction. */
  readonly blockerPids: readonly number[];
  /** `DATABASE/RELATION`, as OIDs, which are the same on all members. */
  readonly awaitedRelation: string | null;
  /** The relations on which the process has an ACCESS EXCLUSIVE lock. */
  readonly lockedRelations: readonly string[];
  readonly blocksReplay: SessionActivity['blocksReplay'];
}

/** A router's connection to a server, as `MEMBER/PID`, and the ID of the client that has it to itself. */
export type BackendHolder = readonly [backend: string, clientId: string | null];

/** The answers of one worker of a proxy. */
export interface WorkerActivity {
  readonly proxy: string;
  /** Numbered from 1. */
  readonly worker: number;
  readonly clients: readonly ReportedClient[];
  /** Read before and after the servers were asked. A backend's row is a client's only if both name that client. */
  readonly holdersBefore: readonly BackendHolder[];
  readonly holdersAfter: readonly BackendHolder[];
}
