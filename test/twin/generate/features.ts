// The features that generated scenarios can use, and the parsing of the options that select them.

/**
 * The features with their descriptions. A run can exclude some (`npm run check -- twin --without hold,ddl`) or use only
 * a few (`--only transactions,settings`).
 */
export const FEATURES = {
  // Effects hidden inside functions.
  'code-reads-settings': 'functions that read a setting of the session, or tables by its search path',
  'code-keeps-settings': 'functions that set something for the session',
  'code-writes': 'functions that write rows',
  'code-locks': 'functions that take advisory locks, or look at them',
  'code-makes-state': 'functions that make temporary tables, prepared statements or notifications, or change the role',
  'code-uses-sequences': 'functions that ask sequences',
  // Indirect ways to call those functions.
  views: 'views over functions',
  operators: 'operators, casts and aggregates over functions',
  domains: 'domains whose check calls a function',
  policies: 'row security over functions',
  triggers: 'triggers, rules, defaults, checks and generated columns over functions',
  // Statements and messages from clients.
  settings: 'SET, RESET, set_config(), SHOW',
  roles: 'SET ROLE, SET SESSION AUTHORIZATION',
  transactions: 'BEGIN, COMMIT, ROLLBACK and savepoints',
  'read-only': 'transactions that are read only',
  isolation: 'SET TRANSACTION, isolation levels',
  chains: 'texts and groups that end a transaction and begin the next',
  texts: 'several statements in one text',
  extended: 'the extended protocol, with pipelines',
  pipelines: 'texts and groups that are sent before the one in front of them is answered',
  prepared: 'named statements of the protocol that are kept',
  names: 'names of statements that change their meaning within one packet, with errors among them',
  'sql-prepared': 'PREPARE, EXECUTE, DEALLOCATE',
  cursors: 'cursors, also WITH HOLD',
  sequences: 'nextval(), currval(), and what a sequence shows of itself',
  temporary: 'temporary tables and views',
  unlogged: 'unlogged tables',
  locks: 'advisory locks',
  notifications: 'LISTEN, NOTIFY',
  copy: 'COPY in both directions',
  ddl: 'changes of tables, views and functions while sessions have statements prepared',
  discard: 'DISCARD, RESET ALL',
  errors: 'statements that fail',
  blocks: 'DO, CALL',
  messages: 'client_min_messages and log settings by which the server says more',
  snapshots: 'snapshots that one session exports and others take on',
  'role-defaults': 'ALTER ROLE … SET, roles that are dropped and made again',
  helpers: 'settings named in parameters and set by helper functions, in batches and long scripts',
  tenants: 'prepared statements with dates, used under several schemas, roles and time zones',
  // Events in the cluster and its set of clients.
  limits: "the router's limits, from tiny to normal",
  stale: 'functions that change while the router cannot read the catalog',
  hold: 'replay on the replicas is held back',
  overtaken: 'read-only transactions whose replica misses a write between two of their statements',
  leading: 'READ COMMITTED transactions that read before they write, while the replicas may lag',
  past: 'jobs that write on the primary itself, past the router',
  comings: 'clients that leave and others that come',
} as const;

export type Feature = keyof typeof FEATURES;

const ALL_FEATURES: readonly Feature[] = Object.keys(FEATURES) as Feature[];

/**
 * Returns the features in the comma-separated list `only` (or all, if it is undefined) minus those in `without`. Throws
 * for an unknown name.
 */
export function selectFeatures(only: string | undefined, without = ''): ReadonlySet<Feature> {
  const parseList = (list: string): Feature[] =>
    list
      .split(',')
      .filter(word => word !== '')
      .map(word => {
        if (!(word in FEATURES)) throw new Error(`no feature is called ${word}; there are ${ALL_FEATURES.join(', ')}`);
        return word as Feature;
      });
  const excluded = new Set(parseList(without));
  return new Set((only === undefined ? ALL_FEATURES : parseList(only)).filter(feature => !excluded.has(feature)));
}
