// The inputs and the result of `planDeclarations`.

/** The optional attributes of a role, each with its keyword in ALTER ROLE. */
export const ROLE_ATTRIBUTES = {
  inherit: 'INHERIT',
  superuser: 'SUPERUSER',
  createDatabase: 'CREATEDB',
  createRole: 'CREATEROLE',
  replication: 'REPLICATION',
  bypassRls: 'BYPASSRLS',
} as const;
export type RoleAttribute = keyof typeof ROLE_ATTRIBUTES;

/** Values by lower-case name. */
export type SessionDefaults = Readonly<Record<string, string>>;

/** A key that is undefined is not declared. */
export interface RoleDeclaration extends Readonly<Partial<Record<RoleAttribute, boolean | undefined>>> {
  readonly absent?: boolean | undefined;
  readonly login?: boolean | undefined;
  readonly passwordEnv?: string | undefined;
  readonly passwordFile?: string | undefined;
  readonly passwordSecret?: string | undefined;
  readonly connectionLimit?: number | undefined;
  readonly settings?: SessionDefaults | undefined;
  readonly memberOf?: readonly string[] | undefined;
  /** True if the role's existence and its right to log in are not declared. No file can set this. */
  readonly isPartial?: boolean;
}

export interface DatabaseDeclaration {
  readonly owner?: string | undefined;
  readonly extensions?: readonly string[] | undefined;
  readonly writers?: readonly string[] | undefined;
  readonly readers?: readonly string[] | undefined;
  readonly settings?: SessionDefaults | undefined;
  /** True if the database's existence is not declared. No file can set this. */
  readonly isPartial?: boolean;
}

export interface Declarations {
  readonly roles: ReadonlyMap<string, RoleDeclaration>;
  readonly databases: ReadonlyMap<string, DatabaseDeclaration>;
}

/** The keys that lead to a place in the file, such as `['roles', 'ana', 'memberOf', 0]`. */
export type FilePath = readonly (string | number)[];

/** A mistake in the file. `message` is a phrase that follows the path. */
export interface Problem {
  readonly path: FilePath;
  readonly message: string;
  /** For a text of several lines, the line within it, from 1. */
  readonly lineInText?: number;
}

/** A declared password, as SCRAM verifiers. The planner never sees the password itself. */
export interface PasswordVerifiers {
  /** The role's present verifier if that matches, or else a new one. */
  readonly verifier: string;
  /** The recorded verifiers of the role that match as well. */
  readonly matching: readonly string[];
}

export interface CatalogRole extends Readonly<Record<RoleAttribute, boolean>> {
  readonly login: boolean;
  readonly isExpired: boolean;
  /** -1 for no limit. */
  readonly connectionLimit: number;
  readonly verifier: string | null;
  readonly settings: SessionDefaults;
  /** A superuser's REVOKE does not remove a membership that another role has granted. */
  readonly memberOf: readonly { readonly role: string; readonly inherits: boolean; readonly isRevocable: boolean }[];
  /** Where objects mention the role. `database` is null for databases, tablespaces and memberships. */
  readonly dependencies: readonly {
    readonly database: string | null;
    readonly isOwner: boolean;
    readonly isGrantor: boolean;
  }[];
}

/** A FUTURE kind stands for the owner's default privileges. Apply never changes an OTHER object, such as a column. */
export type ObjectKind =
  'DATABASE' | 'SCHEMA' | 'TABLE' | 'SEQUENCE' | 'FUTURE SCHEMAS' | 'FUTURE TABLES' | 'FUTURE SEQUENCES' | 'OTHER';

/** The objects of one database that have the same kind, owner and privileges. */
export interface ObjectGroup {
  readonly kind: ObjectKind;
  readonly owner: string;
  /** Quoted and qualified, for use in SQL. */
  readonly names: readonly string[];
  /** True if an extension has created the objects. */
  readonly isOfExtension: boolean;
  /** The owner's own privileges are left out. `role` is null for PUBLIC. */
  readonly grants: readonly { readonly role: string | null; readonly privilege: string; readonly isByOwner: boolean }[];
}

export interface DatabaseContents {
  readonly extensions: readonly string[];
  readonly objects: readonly ObjectGroup[];
}

export interface CatalogDatabase {
  readonly owner: string;
  readonly allowsConnections: boolean;
  /** False if the owner's own CONNECT was revoked. */
  readonly admitsOwner: boolean;
  readonly settings: SessionDefaults;
  /** Null if the database is not declared, or allows no connections. */
  readonly contents: DatabaseContents | null;
}

/**
 * The values of declared items, such as one membership or one setting, by the JSON text of each item's key. A key
 * begins with `role` or `database` and that object's name.
 */
export type Items = ReadonlyMap<string, string>;

export interface Catalog {
  readonly major: number;
  readonly roles: ReadonlyMap<string, CatalogRole>;
  readonly databases: ReadonlyMap<string, CatalogDatabase>;
  /** The items that were applied last. Only these are ever taken back. */
  readonly applied: Items;
}

/** What a start knows of the past. plan-builder.ts has the rule. */
export interface StartHistory {
  /** The items that its file had at the last start. */
  readonly items: Items;
  /** True if `items` are those of other files, because this one has had no start. */
  readonly isFirst: boolean;
  /** By item, the applied values that were replaced or taken back since the last start. */
  readonly superseded: ReadonlyMap<string, readonly string[]>;
  /** True if nothing counts as new, as in a fork, which must stay as it was. */
  readonly onlyRecords: boolean;
}

export interface PlanInputs {
  readonly declarations: Declarations;
  /** By role. */
  readonly passwords: ReadonlyMap<string, PasswordVerifiers>;
  readonly catalog: Catalog;
  /** The absent roles that have sessions, or may have. */
  readonly rolesWithSessions: ReadonlySet<string>;
  /** The cluster's superuser, which owns a database for which no owner is declared. */
  readonly superuserRole: string;
  /** Null for `understudy apply`, which acts on every difference. */
  readonly start: StartHistory | null;
}

export type Action =
  /** All of these run in one transaction. */
  | { readonly kind: 'role'; readonly sql: string }
  | { readonly kind: 'end-sessions'; readonly role: string }
  /** Each statement commits by itself. `rehearsal` fails for the same bad values, and can be rolled back. */
  | { readonly kind: 'cluster'; readonly statements: readonly string[]; readonly rehearsal?: string }
  /** The text runs in one transaction there, after the open migrations of the role `afterMigrationsOf` have ended. */
  | {
      readonly kind: 'database';
      readonly database: string;
      readonly sql: string;
      readonly afterMigrationsOf?: string | undefined;
    }
  /** `databases` mention the role in privileges. */
  | { readonly kind: 'drop-role'; readonly role: string; readonly databases: readonly string[] }
  | { readonly kind: 'extension'; readonly database: string; readonly name: string };

export interface Step {
  /** An imperative phrase such as `create the role ana`. It never holds a password or a verifier. */
  readonly text: string;
  readonly path: FilePath;
  readonly action: Action;
}

export interface Plan {
  /** In the order in which they must run. */
  readonly steps: readonly Step[];
  /** Sentences about what differs from the file, and is left alone. */
  readonly notes: readonly string[];
  readonly problems: readonly Problem[];
  /** The changes of `Catalog.applied` to store before any step. Null deletes an item. */
  readonly records: ReadonlyMap<string, string | null>;
  /** The next `StartHistory.items`. An item whose steps may still fail keeps its former value. */
  readonly items: Items;
}
