// The result of SQL classification: the statements in a query, where they can run, and their effects on the session.

import type { StatementBase } from './facts.ts';
import type { RoutingHints } from './hints.ts';
import type { ClassificationReason } from './reasons.ts';
import type { RouterCommand } from './router-commands.ts';
import type { SideEffectLevel } from './side-effects.ts';

/**
 * Where a statement can run outside a transaction. Inside a transaction, every statement runs on the transaction's
 * server.
 *
 * - `replica`: the statement only reads, and can run on any server that is fresh enough.
 * - `primary`: the statement may write, or its result depends on the server or on the session's backend.
 * - `session`: the statement only reads or changes session state (SET, transaction control, FETCH), and runs on
 *   whichever server the session is using.
 * - `router`: the router answers the statement without contacting a server (`SHOW understudy.token`).
 */
export type QueryDestination = 'replica' | 'primary' | 'session' | 'router';

export type IsolationLevel = 'read uncommitted' | 'read committed' | 'repeatable read' | 'serializable';

/** Transaction modes as written. Null means unspecified, so the session's default applies. */
export interface TransactionModes {
  readonly isolation: IsolationLevel | null;
  readonly readOnly: boolean | null;
  readonly deferrable: boolean | null;
}

export type TransactionControl =
  /** `tag` is the command tag for CommandComplete. */
  | { readonly kind: 'begin'; readonly modes: TransactionModes; readonly tag: 'BEGIN' | 'START TRANSACTION' }
  | { readonly kind: 'commit'; readonly chain: boolean }
  | { readonly kind: 'rollback'; readonly chain: boolean }
  | { readonly kind: 'savepoint'; readonly name: string }
  | { readonly kind: 'release'; readonly name: string }
  | { readonly kind: 'rollback-to'; readonly name: string }
  /** `name` is the global transaction identifier, with which any session can finish the transaction. */
  | { readonly kind: 'prepare-transaction'; readonly name: string }
  | { readonly kind: 'commit-prepared'; readonly name: string }
  | { readonly kind: 'rollback-prepared' };

/** How long a changed setting lasts. `unknown` means that a non-constant argument decides at run time. */
export type SettingScope = 'session' | 'transaction' | 'unknown';

/**
 * A statement's effect on the session. Depending on the effect, the router either records it and restores it on other
 * connections, or pins the session (reserves the current backend for that session).
 */
export type SessionEffect =
  /** SET. `value` is the comma-separated list of quoted values, or null for SET … TO DEFAULT. */
  | { readonly kind: 'set'; readonly name: string; readonly value: string | null; readonly scope: SettingScope }
  | { readonly kind: 'reset'; readonly name: string }
  | { readonly kind: 'reset-all' }
  /**
   * set_config(). `name` is null unless the name argument is a constant. The value is unavailable, because literals are
   * stripped before parsing.
   */
  | {
      readonly kind: 'set-config';
      readonly name: string | null;
      readonly scope: SettingScope;
      /** The number of the parameter that holds the name, if one does. */
      readonly nameParameter?: number;
    }
  /** SET TRANSACTION, SET transaction_read_only and similar, which affect only the current transaction. */
  | { readonly kind: 'set-transaction'; readonly modes: TransactionModes }
  | { readonly kind: 'import-snapshot' }
  | { readonly kind: 'export-snapshot' }
  /** SET SESSION CHARACTERISTICS, which sets the defaults for later transactions. */
  | { readonly kind: 'set-characteristics'; readonly modes: TransactionModes }
  | { readonly kind: 'listen'; readonly channel: string }
  /** `channel` is null for `UNLISTEN *`. */
  | { readonly kind: 'unlisten'; readonly channel: string | null }
  /** `statelessTable` is the name of a new table whose definition has no code with session side effects. */
  | { readonly kind: 'temporary-object'; readonly isDroppedOnCommit?: true; readonly statelessTable?: string }
  | { readonly kind: 'advisory-lock'; readonly scope: 'session' | 'transaction' }
  | { readonly kind: 'advisory-unlock'; readonly all: boolean }
  | { readonly kind: 'prepare'; readonly name: string }
  | { readonly kind: 'execute'; readonly name: string }
  /** `name` is null for DEALLOCATE ALL. */
  | { readonly kind: 'deallocate'; readonly name: string | null }
  /** `source` is the kind of server that can run the cursor's query. */
  | {
      readonly kind: 'declare-cursor';
      readonly name: string;
      readonly withHold: boolean;
      readonly source: 'replica' | 'primary';
    }
  | { readonly kind: 'fetch-cursor'; readonly name: string }
  /** `name` is null for CLOSE ALL. */
  | { readonly kind: 'close-cursor'; readonly name: string | null }
  | { readonly kind: 'discard'; readonly target: 'all' | 'plans' | 'sequences' | 'temp' }
  | { readonly kind: 'load'; readonly library: string }
  /** currval() and lastval() work only on the backend that ran nextval(). */
  | { readonly kind: 'read-sequence-state' }
  | { readonly kind: 'random-seed' }
  /**
   * Pins the session to its backend, because the statement creates state that lasts until the backend exits: a
   * replication origin, a backup or a temporary slot.
   */
  | { readonly kind: 'pin-backend' };

/**
 * A function that a statement calls. `schema` is null if the name is unqualified. Names are case-folded as in
 * PostgreSQL.
 */
export interface FunctionCall {
  readonly schema: string | null;
  readonly name: string;
}

/** What a `whole-database` statement does with its subject. */
export interface DatabaseCommand {
  readonly action: 'drop' | 'force-drop' | 'rename' | 'move' | 'copy';
  /** The new name, the tablespace or the copy. Empty for a drop. */
  readonly target: string;
}

/**
 * One classified statement. A `write` definitely changes or locks something. A `read` has the syntax of a read, but may
 * still need the primary because of a function or relation.
 */
export type Statement = StatementBase &
  (
    | { readonly kind: 'read' }
    | { readonly kind: 'write'; readonly databaseCommand?: DatabaseCommand }
    | { readonly kind: 'transaction'; readonly control: TransactionControl }
    | { readonly kind: 'session'; readonly effect: SessionEffect }
    /** `vacuum` is set for VACUUM and CLUSTER. A rewrite and an ANALYZE each take an XID for each table. */
    | { readonly kind: 'utility'; readonly vacuum?: { readonly rewrites: boolean; readonly xidsPerTable: number } }
    | { readonly kind: 'copy'; readonly direction: 'in' | 'out'; readonly via: 'client' | 'server-file' }
    | { readonly kind: 'router'; readonly command: RouterCommand }
    | { readonly kind: 'unknown'; readonly resets?: ScriptResets | undefined }
  );

/** The resets in a text that is too long to be analyzed. */
export interface ScriptResets {
  /** The statements that reset one of the client's startup settings. */
  readonly commands: readonly LocatedStatement[];
  /** False if a further statement, or code within the text, may reset a setting. */
  readonly isComplete: boolean;
}

/** A statement with its index in its query, and the byte offset after its last token. */
export interface LocatedStatement {
  readonly statement: Statement;
  readonly index: number;
  readonly end: number;
}

/** Whether a query reads or writes the rows of unlogged relations, directly or through other objects. */
export interface UnloggedDataUse {
  readonly isUsed: boolean;
  /** The relations and functions that the cached catalog lacks. `isUsed` may become true once they are known. */
  readonly unknownNames: readonly string[];
}

/**
 * The classification of the text of one Query or Parse message. Several statements in one text form one implicit
 * transaction, so they run on one server. That server is the primary if any statement needs the primary. An empty text
 * has no statements. Its destination is `session`, because any backend can return EmptyQueryResponse.
 */
export interface ParsedQuery {
  /**
   * The classification that this text shares with those that differ only in the names of savepoints, cursors and
   * deallocated statements, or in the values of SET. It has placeholders for them. Null if the text has none.
   */
  readonly template: ParsedQuery | null;
  readonly destination: QueryDestination;
  /** The reason for `destination`. */
  readonly reason: ClassificationReason;
  readonly statements: readonly Statement[];
  /**
   * All session effects in the order in which they appear in the text, including the effects of functions called in
   * reads.
   */
  readonly effects: readonly SessionEffect[];
  /** The session effects grouped by statement. */
  readonly effectsByStatement: readonly (readonly SessionEffect[])[];
  /** The distinct functions called anywhere in the text. */
  readonly functions: readonly FunctionCall[];
  /**
   * The functions that are neither built in nor in the router's cached copy of the database's catalog. The caller
   * should reload the catalog and call `SqlClassifier.invalidate()`.
   */
  readonly unknownFunctions: readonly FunctionCall[];
  /** The relations that are missing from the cached catalog. The caller should handle them like `unknownFunctions`. */
  readonly unknownRelations: readonly string[];
  /**
   * The worst session side effect that the query may have indirectly, through the database's functions and triggers.
   * Effects that are visible in the query's own text are listed in `effects` instead.
   */
  readonly sideEffects: SideEffectLevel;
  /** The side effects that remain if the relations and functions that the catalog lacks have none. */
  readonly knownSideEffects: SideEffectLevel;
  /**
   * The setting helpers that the text calls (catalog/setting-helpers.ts), and the side effects that remain if the first
   * argument of each such call is known. Null if there are none.
   */
  readonly helperCalls: { readonly names: readonly string[]; readonly sideEffects: SideEffectLevel } | null;
  /** True if a write may have a RETURNING clause. */
  readonly hasReturning: boolean;
  /** True if the result depends on the current time, directly or through a view or function. */
  readonly dependsOnTime: boolean;
  readonly unloggedData: UnloggedDataUse;
  readonly referencedNames: ReferencedNames;
  /** The same for the statements that write or lock rows. */
  readonly namesOfWrites: ReferencedNames;
  /** True if the query reaches a function with a variable whose type depends on the search path of its first call. */
  readonly usesAmbiguousDeclarations: boolean;
  /** True if the query reaches an EXECUTE that may run any command or call any function. */
  readonly runsDynamicSql: boolean;
  /** True if a rewrite rule (CREATE RULE) may turn a write into several statements, each with its own result. */
  readonly mayBeRewritten: boolean;
  /**
   * True if the query does nothing but set, reset or show settings and release session state, and all values are
   * constants or parameters.
   */
  readonly onlySetsConstants: boolean;
  /** True for a query such as `SELECT 1`, whose result depends neither on the data nor on the catalog. */
  readonly onlySelectsLiterals: boolean;
  /** True for a query such as `SELECT pg_advisory_lock($1)`, which runs one function once and returns its result. */
  readonly isBareCall: boolean;
  /**
   * True if the query only handles savepoints, changes settings or shows `default_transaction_read_only`, and reads no
   * table to do so. Running it again on another server then gives the same response and the same state.
   */
  readonly isTransactionSetup: boolean;
  /** The hints from leading comments. Where permitted, they are already applied to `destination`. */
  readonly hints: RoutingHints;
  /** True if the query goes to a replica only because of its hint. It can still write if it runs on the primary. */
  readonly followsReplicaHint: boolean;
  /**
   * True for a single SELECT or VALUES without locks, session effects, or volatile or unknown functions. The result of
   * such a query depends only on the data and the settings, so the query can share a backend with other clients' reads.
   */
  readonly isMultiplexable: boolean;
  /**
   * True if the query is multiplexable, and also reaches nothing volatile through views, policies and functions. One
   * execution can then serve several clients with the same role and settings.
   */
  readonly isShareable: boolean;
  /** True if the query is multiplexable, and one plan suits all values of its parameters (classify/key-lookup.ts). */
  readonly isKeyLookup: boolean;
}

/** The names that a query's reads and cursors use, as they are written. */
export interface ReferencedNames {
  readonly relations: readonly { readonly schema: string | null; readonly name: string }[];
  /** The targets of writes. They are in `relations` only if the query names them again. */
  readonly writtenRelations: ReferencedNames['relations'];
  readonly functions: readonly string[];
  readonly operators: readonly string[];
}
