// Declares each of Understudy's settings. Their types, defaults, validation, flags, reloads and reference page derive
// from this table. `SettingDeclaration` in settings.ts explains the fields.

export const SETTINGS_TABLE = {
  cluster: { type: 'clusterName', default: 'main', scope: 'creation', description: 'Name of the cluster.' },
  data: {
    type: 'path',
    default: './understudy-data',
    scope: 'start',
    description: 'Directory that holds the whole cluster.',
  },
  host: {
    type: 'host',
    default: '127.0.0.1',
    scope: 'start',
    description: 'Address on which the router listens. `*` means 0.0.0.0.',
  },
  port: {
    type: { min: 0, max: 65_535 },
    default: 5432,
    scope: 'routerStart',
    description: 'Port of the router. If the default port is in use, the next free one is taken. 0: any free port.',
  },
  httpHost: {
    type: 'host',
    default: '127.0.0.1',
    scope: 'start',
    description: 'Address on which the HTTP API listens.',
  },
  httpPort: {
    type: { min: 0, max: 65_535 },
    default: 8008,
    scope: 'start',
    description:
      "Port of the HTTP API; for a cluster's proxy, the default is 8018. If the default port is in use, the next free one is taken. 0: any free port.",
  },
  httpReads: {
    type: ['auto', 'open', 'token'],
    default: 'auto',
    scope: 'start',
    description:
      'Whether the dashboard, the status and the events need the token. auto: unless `httpHost` is a loopback address; token: always, and so do the metrics. Health checks never need it. Plans, and the names of tables and roles in alarms and events, need it unless this is open.',
  },
  httpAllowPlain: {
    type: 'boolean',
    default: false,
    scope: 'start',
    description:
      'The API accepts its token from other machines without TLS, such as from a proxy that ends TLS. With the variable, commands also send it that way.',
  },
  memberPort: {
    type: { min: 0, max: 65_535 },
    default: 5433,
    scope: 'memberStart',
    description: 'First port for the PostgreSQL servers. Each member takes the next free one. 0: any free ports.',
  },
  socketDir: {
    type: 'path',
    default: null,
    scope: 'routerStart',
    description:
      'Directory in which the router also listens on a Unix socket, such as /tmp. As in PostgreSQL, the socket has no TLS, even with `tls.mode: require`.',
  },
  replicas: {
    type: { min: 0, max: 15 },
    default: 2,
    scope: 'creation',
    description:
      'How many replicas a new cluster has. With 0 there is no failover. `understudy replica add` adds one later.',
  },
  user: {
    type: 'objectName',
    default: null,
    scope: 'creation',
    description: "The application's role in a new cluster, a superuser. null: postgres. Also POSTGRES_USER.",
  },
  password: {
    type: 'password',
    default: null,
    scope: 'creation',
    description: 'Password of that role. null: a generated one. Also POSTGRES_PASSWORD.',
  },
  database: {
    type: 'objectName',
    default: null,
    scope: 'creation',
    description: "The application's database in a new cluster. null: the role's name. Also POSTGRES_DB.",
  },
  init: {
    type: 'path',
    default: null,
    scope: 'creation',
    description:
      'Directory of .sql and .sql.gz files, or one such file, that a new cluster runs once in that database.',
  },
  provider: {
    type: ['auto', 'embedded', 'system', 'conda'],
    default: 'auto',
    scope: 'memberStart',
    description:
      'Where the programs of PostgreSQL come from: your system, conda-forge (installed once, by micromamba, mamba or conda), or npm (embedded). auto tries them in this order. An existing cluster keeps its provider.',
  },
  postgresMajor: {
    type: { min: 14, max: 19 },
    default: null,
    scope: 'creation',
    description:
      'Major version of PostgreSQL, 14 to 19, for a new cluster. null: 18, or with the provider system the newest installed one.',
  },
  binDir: {
    type: 'path',
    default: null,
    scope: 'memberStart',
    description: 'Directory of the PostgreSQL programs, for the provider system.',
  },
  binaryCheck: {
    type: ['on', 'off'],
    default: 'on',
    scope: 'memberStart',
    description:
      'Whether a start refuses an older minor release of PostgreSQL, and a primary with another C library or ICU rebuilds the affected indexes before it serves clients.',
  },
  postgres: {
    type: 'postgres',
    default: {},
    scope: 'member',
    description:
      "PostgreSQL's own settings. They are applied with a reload if possible, otherwise with `understudy cluster restart`.",
  },
  locale: {
    type: 'locale',
    default: null,
    scope: 'creation',
    description:
      "Locale of a new cluster's databases, from the operating system. null: letters of all scripts are recognized, and text sorts by code point on every machine.",
  },
  memory: {
    type: 'memory',
    default: null,
    scope: 'memberStart',
    description:
      "Memory for all members on this machine together, such as 8GB. PostgreSQL's memory settings are derived from it. null: that of the machine or its cgroup, but at most 512MB a member if `host` is a loopback address.",
  },
  postgresLogFormat: {
    type: ['stderr', 'jsonlog', 'csvlog'],
    default: 'stderr',
    scope: 'memberStart',
    description:
      'With jsonlog (PostgreSQL 15 and later) or csvlog, each server also writes postgres.json or postgres.csv next to its postgres.log.',
  },
  durability: {
    type: ['quorum', 'async'],
    default: 'quorum',
    scope: 'cluster',
    description:
      'quorum: a commit waits until replicas have it. async: it does not wait, and a failover can lose the last writes.',
  },
  acks: {
    type: { min: 1, max: 15 },
    default: 1,
    scope: 'cluster',
    description: 'With quorum: how many replicas must have a commit before it is acknowledged.',
  },
  whenAlone: {
    type: ['auto', 'continue', 'block'],
    default: 'auto',
    scope: 'cluster',
    description:
      'What happens to writes when no replica is left. continue: they go on without protection. block: they wait. auto: they wait on several machines with two or more possible synchronous standbys, except until the first replica has caught up after a creation, a restore, a major upgrade or an accepted loss.',
  },
  acksFrom: {
    type: ['any-zone', 'other-zones'],
    default: 'any-zone',
    scope: 'cluster',
    description:
      "Which replicas' acknowledgements count: all, or only those in zones other than the primary's, as long as there are any.",
  },
  maxLossBytes: {
    type: 'size',
    default: 16_777_216,
    scope: 'cluster',
    description: 'With async: a replica that is further behind than this is not promoted automatically.',
  },
  consistency: {
    type: ['strong', 'session', 'bounded', 'eventual'],
    default: 'strong',
    scope: 'routers',
    description:
      'How fresh reads must be, unless a session chooses another level. A session keeps the value of its login.',
  },
  'routing.freshWaitMs': {
    type: { min: 0, max: 3_600_000 },
    default: 20,
    scope: 'routers',
    description:
      'How long a read waits for a replica to become fresh enough; with 0 it never waits. While the primary is busy and sends its WAL late, a read waits longer, by at most ten times this and 200 ms.',
  },
  'routing.onStale': {
    type: ['wait', 'primary', 'error'],
    default: 'wait',
    scope: 'routers',
    description:
      'What happens when no replica is fresh enough: wait for up to freshWaitMs and then use the primary, use the primary at once, or return an error.',
  },
  'routing.withoutPrimary': {
    type: ['wait', 'stale'],
    default: 'wait',
    scope: 'routers',
    description:
      'What a read does when the primary has not answered for a second, and the replicas cannot prove that they are fresh enough: wait for a primary, or run on the most advanced replica, where it may miss acknowledged commits.',
  },
  'routing.continuity': {
    type: ['on', 'commits', 'off'],
    default: 'on',
    scope: 'routers',
    description:
      'When the primary is lost, open transactions continue on the new primary. With `commits`, the router only finds out whether the last commits succeeded. A session keeps the value of its login.',
  },
  'routing.maxLagMs': {
    type: { min: 0, max: 3_600_000 },
    default: 1000,
    scope: 'routers',
    description: 'How old the data of a read at level bounded may be. A session keeps the value of its login.',
  },
  'routing.readsOnPrimary': {
    type: ['never', 'fallback', 'share'],
    default: 'fallback',
    scope: 'routers',
    description: 'Whether the primary answers reads: never, only if no replica can, or a share of them.',
  },
  'routing.readsInTransactions': {
    type: ['replicas', 'primary', 'all'],
    default: 'replicas',
    scope: 'routers',
    description:
      'Where a READ COMMITTED transaction reads before its first write. Read-only ones use replicas either way. With `all`, replicas also run whole read-only transactions, including REPEATABLE READ, which then fail with 40001 if they must change servers.',
  },
  'routing.replicaMaxLagMs': {
    type: { min: 0, max: 3_600_000 },
    default: null,
    scope: 'routers',
    description:
      'A replica that is further behind than this gets no reads, until it is at half of this limit again. null: no limit.',
  },
  'routing.replicaMaxLagBytes': {
    type: 'size',
    default: null,
    scope: 'routers',
    description: 'The same in bytes of WAL.',
  },
  'routing.zone': {
    type: 'zone',
    default: null,
    scope: 'router',
    description: 'Zone of the router: replicas of the same zone are preferred.',
  },
  'routing.allowFunctions': {
    type: 'names',
    default: [],
    scope: 'routers',
    description: 'Functions that may run on a replica although they are volatile or unknown.',
  },
  'routing.denyFunctions': {
    type: 'names',
    default: [],
    scope: 'routers',
    description: 'Functions that must run on the primary.',
  },
  'routing.extensionFunctions': {
    type: 'extensionFunctions',
    default: {},
    scope: 'routers',
    description: 'What functions of extensions do despite their declarations, as extension/function=behavior.',
  },
  'routing.roleConsistency': {
    type: 'levelsByName',
    default: {},
    scope: 'routers',
    description:
      'Consistency levels for the sessions of a role, as role=level. A session keeps the value of its login.',
  },
  'routing.roleReplicas': {
    type: 'membersByName',
    default: {},
    scope: 'routers',
    description: 'Replicas that serve the reads of certain roles and of no others, as role=member.',
  },
  'routing.databaseConsistency': {
    type: 'levelsByName',
    default: {},
    scope: 'routers',
    description:
      'Consistency levels for the sessions of a database, as database=level. A session keeps the value of its login.',
  },
  'tls.mode': {
    type: ['off', 'auto', 'on', 'require'],
    default: 'auto',
    scope: 'routers',
    description:
      'Whether the router offers TLS. auto: if it has a certificate, or accepts connections from other machines; require: clients without TLS are rejected.',
  },
  'tls.cert': {
    type: 'path',
    default: null,
    scope: 'router',
    description:
      "The router's certificate with its chain, in PEM format. By default, a certificate authority and a certificate are generated.",
  },
  'tls.key': {
    type: 'path',
    default: null,
    scope: 'router',
    description: 'Private key of the certificate, in PEM format.',
  },
  'tls.clientCa': {
    type: 'path',
    default: null,
    scope: 'router',
    description:
      'Certificate authorities in PEM format. If set, clients need a certificate from one of them as well as their password.',
  },
  'tls.clientCert': {
    type: ['always', 'by-rule'],
    default: 'always',
    scope: 'router',
    description: 'Which clients need a certificate from `clientCa`: all, or those whose access rule asks for one.',
  },
  'tls.providerCa': {
    type: 'path',
    default: null,
    scope: 'router',
    description:
      'Certificate authorities of the LDAP servers and OAuth issuers in access rules, in PEM format. By default, the router trusts those of the system and of Node.js.',
  },
  'standby.of': {
    type: 'conninfo',
    default: null,
    scope: 'memberStart',
    description:
      'Connection string of another cluster. A new cluster is created as its standby, and takes no writes until `understudy standby promote`. An existing cluster does not become a standby.',
  },
  'standby.secrets': {
    type: 'path',
    default: null,
    scope: 'creation',
    description: '`secrets.json` of that cluster, for `up`. The standby has the same roles and passwords.',
  },
  'standby.passwordFile': {
    type: 'path',
    default: null,
    scope: 'memberStart',
    description:
      'File with the password of the role that streams from it. By default, the password of its replication role.',
  },
  'backups.to': {
    type: 'archive',
    default: null,
    scope: 'memberStart',
    description:
      'Location of the archive with all WAL and base backups, for point-in-time recovery: a directory, preferably on another disk, or s3://bucket/prefix.',
  },
  'backups.keyFile': {
    type: 'keyFile',
    default: null,
    scope: 'memberStart',
    description:
      'File with keys from `age-keygen`, with which backups are encrypted and read; `none` for no encryption. null: the file that the cluster has used so far.',
  },
  'backups.every': {
    type: 'interval',
    default: '1d',
    scope: 'members',
    description: 'How often a base backup is added to the archive.',
  },
  'backups.at': {
    type: 'timeOfDay',
    default: null,
    scope: 'members',
    description: 'When a base backup begins: `02:30` in UTC, or `02:30 Europe/Berlin`.',
  },
  'backups.testRestoreEvery': {
    type: 'longInterval',
    default: '7d',
    scope: 'members',
    description: 'How often a test restore checks the archive. It temporarily needs disk space for a copy.',
  },
  'backups.testRestoreIn': {
    type: 'absolutePath',
    default: null,
    scope: 'memberStart',
    description: "Directory below which test restores make their temporary copy. null: the cluster's directory.",
  },
  'backups.keep': {
    type: 'longInterval',
    default: '7d',
    scope: 'members',
    description: 'How far back you can go. Older data is removed from the archive.',
  },
  'backups.keepWeekly': {
    type: { min: 0, max: 520 },
    default: 0,
    scope: 'members',
    description: 'For how many weeks the first full backup is kept beyond `backups.keep`.',
  },
  'backups.keepMonthly': {
    type: { min: 0, max: 240 },
    default: 0,
    scope: 'members',
    description: 'For how many months the first full backup is kept beyond `backups.keep`.',
  },
  'backups.keepYearly': {
    type: { min: 0, max: 100 },
    default: 0,
    scope: 'members',
    description: 'For how many years the first full backup is kept beyond `backups.keep`.',
  },
  'backups.cleanup': {
    type: 'boolean',
    default: true,
    scope: 'members',
    description:
      'Whether expired backups and WAL are deleted. Set it to false if Understudy has no right to delete in the archive.',
  },
  'notify.url': {
    type: 'secretUrl',
    default: null,
    scope: 'member',
    description: 'Webhook that gets JSON when an alarm begins or ends, and when the primary changes.',
  },
  'repository.fetchBackup': {
    type: 'shellCommand',
    default: null,
    scope: 'memberStart',
    description: 'Shell command that restores the newest backup into the empty directory `$PGDATA`.',
  },
  'repository.fetchWal': {
    type: 'shellCommand',
    default: null,
    scope: 'memberStart',
    description: "Shell command that copies the WAL file `%f` to `%p`, like PostgreSQL's `restore_command`.",
  },
  'proxy.workers': {
    type: { min: 1, max: 64 },
    default: null,
    scope: 'routerStart',
    description:
      'Number of threads that serve clients. They share the limits below, and at most one starts for every six connections of `proxy.maxServerConnections`. null: one for each core that the proxy may use, or for every four if a server runs on the same machine, as far as memory and those limits allow.',
  },
  'proxy.maxClients': {
    type: { min: 1, max: 100_000 },
    default: 10_000,
    scope: 'routers',
    description: 'Maximum number of client connections.',
  },
  'proxy.maxHeld': {
    type: { min: 1, max: 100_000 },
    default: 10_000,
    scope: 'routers',
    description: 'Maximum number of statements that wait for a primary.',
  },
  'proxy.statementCacheMb': {
    type: { min: 1, max: 4096 },
    default: 20,
    scope: 'routers',
    description:
      'Megabytes in which each worker keeps the analyses and texts of statements. A statement takes about 4 kB, and its analysis 400 bytes for each further role or database that uses it. One that does not fit is parsed again.',
  },
  'proxy.holdTimeoutMs': {
    type: { min: 100, max: 3_600_000, zero: 'never' },
    default: 30_000,
    scope: 'routers',
    description:
      "How long a statement waits for a primary before the client gets an error. The timeout starts again when a server finishes or loses a statement of the same session, so a statement that meets two failovers can wait twice. It also limits a transaction's wait for a late replica; with 0, that wait ends after 30 s if the primary works.",
  },
  'proxy.poolMode': {
    type: ['auto', 'transaction', 'session'],
    default: 'auto',
    scope: 'routers',
    description:
      'When a client returns its server connection: after each transaction unless it has session state (auto), after each transaction, or when it disconnects.',
  },
  'proxy.poolSize': {
    type: { min: 1, max: 10_000 },
    default: 50,
    scope: 'routers',
    description:
      'Number of connections to one server for one user and database. A pool exceeds it for pinned clients, and while it makes no progress.',
  },
  'proxy.maxServerConnections': {
    type: { min: 1, max: 10_000 },
    default: 150,
    scope: 'routers',
    description:
      'Maximum number of connections to one server, of all workers and proxies together. The default follows max_connections, less a reserve of a quarter, or of at most 50.',
  },
  'proxy.queueTimeoutMs': {
    type: { min: 100, max: 3_600_000, zero: 'never' },
    default: 30_000,
    scope: 'routers',
    description: 'How long a client waits for a server connection before it gets an error.',
  },
  'proxy.roleConnections': {
    type: 'countsByName',
    default: {},
    scope: 'routers',
    description:
      'Maximum number of connections of a role to one server through one proxy, as role=number. The name `*` stands for each other role.',
  },
  'proxy.databaseConnections': {
    type: 'countsByName',
    default: {},
    scope: 'routers',
    description:
      'Maximum number of connections of a database to one server through one proxy, as database=number. The name `*` stands for each other database.',
  },
  'proxy.roleQueueTimeoutMs': {
    type: 'timeoutsByName',
    default: {},
    scope: 'routers',
    description: 'Replaces queueTimeoutMs for the clients of a role, as role=milliseconds. 0 means never.',
  },
  'proxy.databaseQueueTimeoutMs': {
    type: 'timeoutsByName',
    default: {},
    scope: 'routers',
    description: 'Replaces queueTimeoutMs for the clients of a database, as database=milliseconds. 0 means never.',
  },
  'proxy.lanes': {
    type: ['on', 'off'],
    default: 'on',
    scope: 'routers',
    description: 'Whether quick reads of several clients share server connections.',
  },
  'proxy.serverIdleMs': {
    type: { min: 100, max: 3_600_000, zero: 'never' },
    default: 60_000,
    scope: 'routers',
    description: 'A server connection that is not used for this long is closed.',
  },
  'proxy.serverLifetimeMs': {
    type: { min: 1000, max: 604_800_000 },
    default: 3_600_000,
    scope: 'routers',
    description: 'A server connection that is older than this is closed as soon as it is free.',
  },
  'proxy.peers': {
    type: 'addresses',
    default: [],
    scope: 'routers',
    description:
      'The other proxies behind the same load balancer, as host or host:port, to which cancel requests and schema changes are passed on. A name stands for all its addresses, and the list may include this proxy. Proxies that use etcd find each other without it.',
  },
  'proxy.trustedProxies': {
    type: 'networks',
    default: [],
    scope: 'routers',
    description:
      "Addresses or networks of load balancers. Their connections must begin with a PROXY protocol header, which gives the client's address.",
  },
  'proxy.loginTimeoutMs': {
    type: { min: 100, max: 3_600_000 },
    default: 60_000,
    scope: 'routers',
    description: 'How long a client may take to log in.',
  },
  'proxy.providerTimeoutMs': {
    type: { min: 100, max: 600_000 },
    default: 5000,
    scope: 'routers',
    description: 'How long a login waits for each LDAP server, or for the keys of an OAuth issuer.',
  },
  'proxy.ldapPasswordFile': {
    type: 'path',
    default: null,
    scope: 'router',
    description: 'File with a line `"DN" "password"` for each `ldapbinddn` in the access rules.',
  },
  'proxy.idleTimeoutMs': {
    type: { min: 1, max: 604_800_000, zero: 'never' },
    default: 0,
    scope: 'routers',
    description: 'A client that is idle for this long is disconnected.',
  },
  'proxy.idleInTransactionTimeoutMs': {
    type: { min: 1, max: 604_800_000, zero: 'never' },
    default: 0,
    scope: 'routers',
    description: 'The same for a client that is idle in a transaction.',
  },
  'proxy.queryTimeoutMs': {
    type: { min: 1, max: 604_800_000, zero: 'never' },
    default: 0,
    scope: 'routers',
    description: 'A statement that takes longer than this, including waiting, is cancelled.',
  },
  'proxy.drainTimeoutMs': {
    type: { min: 1, max: 3_600_000, zero: 'never' },
    default: 10_000,
    scope: 'routers',
    description: 'How long a proxy service that is stopping waits for open transactions to end.',
  },
  'failover.profile': {
    type: ['auto', 'fast', 'tolerant'],
    default: 'auto',
    scope: 'clusterStart',
    description:
      'fast replaces an unreachable primary within about a second. tolerant rides out network interruptions of a few seconds, with leaseMs 8000. auto: fast for `up`, tolerant on several machines.',
  },
  'failover.leaseMs': {
    type: { min: 500, max: 86_400_000 },
    default: 1000,
    scope: 'clusterStart',
    description:
      'A member that has not reported for this long may be dead. A primary that no replica can connect to is replaced sooner, after about two thirds of this time. Raise it to ride out longer network outages. The other intervals of failure detection follow from it.',
  },
  'failover.hangTimeoutMs': {
    type: { min: 500, max: 86_400_000 },
    default: 1500,
    scope: 'clusterStart',
    description:
      'A server that has not answered new connections for this long counts as hanging. If a signal has stopped it, an eighth of this time is enough.',
  },
  'failover.electionTimeoutMs': {
    type: { min: 500, max: 86_400_000 },
    default: 3000,
    scope: 'clusterStart',
    description:
      'How long the replicas wait for a failed primary to step down. A start or promotion is given up after ten times as long without progress.',
  },
  'failover.drainTimeoutMs': {
    type: { min: 1, max: 86_400_000 },
    default: 5000,
    scope: 'clusterStart',
    description: 'How long a switchover waits for open transactions to end.',
  },
  'failover.flapBlockMs': {
    type: { min: 1, max: 86_400_000 },
    default: 60_000,
    scope: 'clusterStart',
    description: 'After an automatic failover, there is no second one for this long while the primary still answers.',
  },
  'failover.repairAttempts': {
    type: { min: 1, max: 86_400_000 },
    default: 5,
    scope: 'clusterStart',
    description: 'How often a repair is tried before it raises an alarm.',
  },
  logLevel: { type: 'logLevel', default: 'info', scope: 'start', description: 'How much the log says.' },
  logFormat: {
    type: ['auto', 'pretty', 'json'],
    default: 'auto',
    scope: 'start',
    description:
      'Readable text (pretty), or one JSON object on each line. auto: pretty on a terminal and for `up` in the foreground.',
  },
} as const;
