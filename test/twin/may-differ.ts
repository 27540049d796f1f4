/**
 * All that may differ between a plain PostgreSQL server and the router, each with its reason. The twin lets pass what this list allows and nothing else,
 * and a part of docs/compatibility.md is made from it (`npm run reference`).
 */
export interface Exception {
  /** What a client meets, in Markdown. */
  readonly what: string;
  readonly how: string;
  readonly why: string;
  /** Null: the twin never comes there. */
  readonly allows: ((seen: Seen) => boolean) | null;
  /** The two sides may be in different states afterwards, though their answers do not show it. */
  readonly diverges?: true;
}

/** One step that was answered differently; each message as compare.ts tells it. */
export interface Seen {
  /** What was sent, and the definitions that it met. */
  readonly step: string;
  readonly setup: string;
  readonly plain: readonly string[];
  readonly router: readonly string[];
}

const hasError = (lines: readonly string[], code: string): boolean =>
  lines.some(line => line.startsWith('E ') && line.includes(`C:${code} `));

/** The same but for rows like this, of which the router has more, and for how many there are. */
function sameWithout(row: RegExp, plain: readonly string[], router: readonly string[]): boolean {
  const rest = (lines: readonly string[]): string => lines.filter(line => !row.test(line) && !/^(?:C SELECT \d+|s)$/.test(line)).join('\n');
  return router.length > plain.length && rest(plain) === rest(router);
}

/** The same, but where the plain server has one of these errors the router may have one of those. */
const sameBut =
  (these: readonly string[], those: readonly string[]) =>
  ({ plain, router }: Seen): boolean =>
    router.length === plain.length &&
    router.every(
      (line, i) => line === plain[i] || (those.some(code => hasError([line], code)) && these.some(code => hasError([plain[i]!], code))),
    );

const emptyForNull = (line: string): string => (line === 'D null' ? 'D ""' : line);

/** The same notification, from a process that nobody knows. */
const isOfAnother = (router: string, plain: string): boolean =>
  router.startsWith('A from somebody:') &&
  !plain.startsWith('A from itself:') &&
  router.replace(/^A from somebody/, '') === plain.replace(/^A from \w+/, '');

export const MAY_DIFFER: readonly Exception[] = [
  {
    what: '`pg_backend_pid()`, `inet_server_addr()`, `inet_client_addr()`, `inet_client_port()`, `pg_is_in_recovery()`, `pg_stat_activity`',
    how: 'They tell of the server connection that runs the statement, which may be another one the next time.',
    why: 'Clients share server connections: that is what lets thousands of them work on a few.',
    allows: null,
  },
  {
    what: '`currval()`, `lastval()`',
    how: 'A client finds what it has drawn as long as its server connection is left to it: always, while there are few clients. Where another one has had to take it, the answer is 55000, `not yet defined in this session`. Only the first clients of a pool that ask may get the number of somebody else, if they have written without drawing one themselves. `RETURNING` always works.',
    why: 'The server keeps these numbers for a connection, and offers no way to put them back.',
    allows: null,
  },
  {
    what: '`%TYPE` and `%ROWTYPE` of a table that is named without its schema',
    how: "After a change of search path or role inside a transaction, or in a session that holds its connection, a PL/pgSQL variable may have the type that another client's path gave it. Values are converted without an error. Name the schema, or use `record`.",
    why: 'PL/pgSQL looks the type up once for each connection, and the client cannot be given another one then.',
    allows: null,
  },
  {
    what: 'Sequences with a cache',
    how: 'Numbers that one client has not used up go to the next on the same connection. Each number is given out once, as on a server.',
    why: 'The cache belongs to the connection.',
    allows: null,
  },
  {
    what: 'What a server remembers of a login',
    how: '`pg_settings.source` says `session` for settings that came with the connection; `RESET` may report a setting that has not changed; `pg_stat_database.sessions` counts server connections. The schema of temporary objects may be there before a client makes the first one.',
    why: 'A client gets a connection that is logged in already, and its settings are made there.',
    allows: ({ plain, router }) => sameWithout(/^D "(search_path|TimeZone|DateStyle|application_name|transaction_\w+)" /, plain, router),
  },
  {
    what: '`ALTER ROLE … SET` and clients that are connected',
    how: 'They keep the defaults of their login, as on a server. Of settings that only superusers may change they get the new ones with a new server connection.',
    why: 'Defaults are given by the login of a server connection; the old ones are set on those that are opened later.',
    allows: null,
  },
  {
    what: 'A role that is dropped, has another password, or may not log in any more, while its clients are connected',
    how: 'They share the server connections from before. Who gets none within a second, because others hold them or they are lost, is told 28P01 or 28000.',
    why: 'The server lets nobody log in as before.',
    allows: ({ plain, router }) => ['28P01', '28000'].some(code => hasError(router, code) && !hasError(plain, code)),
  },
  {
    what: '`idle_session_timeout`, `idle_in_transaction_session_timeout`',
    how: 'They end server connections. A client that has none at the moment is left alone; `proxy.idleTimeoutMs` and `proxy.idleInTransactionTimeoutMs` are about clients.',
    why: 'An idle client holds nothing on a server.',
    allows: null,
  },
  {
    what: 'Statistics of use, such as `pg_stat_user_tables.idx_scan`',
    how: 'Each server counts what it has run. An index that looks unused on the primary may serve reads on the replicas: look there, too, before you drop it.',
    why: 'Replicas cannot add to the statistics of the primary.',
    allows: null,
  },
  {
    what: 'Remarks of the parser, such as `identifier … will be truncated`',
    how: 'They come when a server reads a text. A text that is sent again is not read again, and brings none.',
    why: 'Repeated texts are prepared once for all clients.',
    allows: null,
  },
  {
    what: 'Statements without a name that are sent again and again',
    how: 'After some runs PostgreSQL may plan them without looking at their parameters, as it does with named ones. A constant expression that always fails, such as `1/0`, then fails in a branch that is never taken.',
    why: 'Repeated texts are prepared once for all clients.',
    allows: null,
  },
  {
    what: 'Parameters whose type is a domain that only the protocol names, by its OID',
    how: 'What the checks of the domain do is not followed. Write the type in the text (`$1::positive`) if they call code.',
    why: 'The router goes by texts and by the definitions that they lead to.',
    allows: null,
  },
  {
    what: 'PREPARE and the protocol',
    how: 'A statement that is prepared with the SQL command PREPARE is run with EXECUTE, one of the extended protocol with Bind; neither finds the names of the other. A `DEALLOCATE` of a statement of the protocol stands alone in its text.',
    why: 'Statements of the protocol follow the client to each server, by names of the router.',
    allows: null,
  },
  {
    what: '`RESET` beside other statements',
    how: "In an open transaction, or in a session that holds its connection, statements behind a RESET in the same text or group see the server's default, not what the client came with. After a RESET in a function, or `set_config(name, NULL, …)`, the rest of the transaction does. A search path that was reset in a transaction is spelled as SET spells it. Where `ALTER ROLE … SET` came after the login, such a RESET may lead to the new default.",
    why: 'The settings of the startup message are made on a connection that is logged in already: for the server they are changes.',
    diverges: true,
    allows: ({ step }) => /\b(?:reset (?:all|search_path)|discard all)(?:; |(?: \| [BDE] [^|]*?)+ \| E [^|]*\| [PB] )/.test(step),
  },
  {
    what: 'A single `INSERT`, `UPDATE` or `DELETE` as plain text',
    how: '`pg_cursors` shows one more.',
    why: 'The router sends it in parts, to learn which transaction it is: after a failover it can tell whether it was committed.',
    allows: null,
  },
  {
    what: '`age(xmin)`',
    how: 'On a replica a row may be a few transactions younger.',
    why: 'A replica hears of a transaction ID when something is written under it.',
    allows: null,
  },
  {
    what: 'Settings of libraries',
    how: 'A client finds the settings of a library, such as `plpgsql.variable_conflict`, though it has not used the library yet.',
    why: 'Another client has loaded it on the same connection.',
    allows: null,
  },
  {
    what: 'Constants in prepared statements',
    how: "A constant such as `'2020-01-01'::timestamptz` is read by the settings that are in force when the statement runs, not always by those of its first time.",
    why: 'The statement may be parsed again on another server. A server itself parses it again after a change of definitions.',
    allows: null,
  },
  {
    what: 'Process id and key for cancels',
    how: "They are the router's own. `pg_cancel_backend` and `pg_terminate_backend` want the server's process id.",
    why: 'A cancel must find its statement on whichever server it runs, and never that of another client.',
    allows: null,
  },
  {
    what: 'Who has sent a notification',
    how: "A client's own notifications come from the process id that it knows; those of others come from server processes, whose ids no client has been told.",
    why: 'By the time a notification is there, another client may have the connection from which it was sent.',
    allows: ({ plain, router }) =>
      router.length === plain.length && router.every((line, i) => line === plain[i] || isOfAnother(line, plain[i]!)),
  },
  {
    what: 'The context of errors',
    how: 'It names a function with its schema or without, whatever the search path is.',
    why: 'The server writes the name as it was when the function first ran on the connection, which another client may have had then.',
    allows: null,
  },
  {
    what: 'Locks and reads',
    how: 'A read on a replica does not wait for a lock that somebody holds on the primary, and does not hold back `ALTER TABLE` there.',
    why: 'A replica knows of a lock only what the WAL says. The read sees the state before the transaction that holds it, as if it had come earlier.',
    allows: ({ plain, router }) => hasError(plain, '55P03') && !hasError(router, '55P03'),
  },
  {
    what: 'When a transaction begins',
    how: 'BEGIN reaches a server with the first statement after it: `now()` is the time of that one, and a client that listens to the log hears nothing of BEGIN.',
    why: 'Only then it is known which server the transaction needs, and a round trip is saved.',
    allows: ({ plain, router }) =>
      router.some(line => /^C (BEGIN|START TRANSACTION|COMMIT|ROLLBACK|SET)$/.test(line)) &&
      plain.filter(line => !line.startsWith('N V:LOG ')).join() === router.join(),
  },
  {
    what: 'A prepared statement whose table or column is gone, late in a group of an open transaction',
    how: 'Its error may come before the earlier statements of the group have run.',
    why: 'Statements are checked on the server before any of the group runs, and the transaction fails with that check.',
    allows: null,
  },
  {
    what: 'A wrong Bind of a prepared statement that a migration has made invalid',
    how: 'It may be refused because the statement is invalid, where a server first complains of the number of parameters (08P01).',
    why: 'The statement has to be prepared on this connection first, and that fails.',
    allows: sameBut(['08P01'], ['0A000', '42P01', '42703', '42804', '42883']),
  },
  {
    what: 'Describe of a prepared statement that a migration has made invalid',
    how: 'The error may come without the description of the parameters before it.',
    why: 'The statement has to be prepared on this connection first, and that fails.',
    allows: ({ plain, router }) =>
      plain.filter((line, i) => !(line.startsWith('t ') && plain[i + 1]?.startsWith('E '))).join() === router.join(),
  },
  {
    what: 'A wrong Bind in a failed transaction',
    how: 'It may be refused because the transaction has failed (25P02), where a server first complains of the number of parameters (08P01).',
    why: 'The statement may not be prepared on this connection yet, and nothing can be prepared in a failed transaction.',
    allows: sameBut(['08P01'], ['25P02']),
  },
  {
    what: 'Definitions changed past the router, or by a function or procedure',
    how: "They are noticed within about a second; where the catalogue is so large that a look at it takes more than 50 ms, within 20 times that. Until then a read may run on a replica though a new definition leads to a write: the replica refuses it, and the primary takes over. It may also lock or set something there. New relations and functions are the primary's until they are known.",
    why: 'The catalogue is looked at now and then, not for every statement.',
    allows: null,
  },
  {
    what: 'Parameters after a change past the router',
    how: 'For a tenth of a second a statement without a name may be read as before the change: its parameters have the old types, and a name stands for the old table.',
    why: 'A server need not parse the same text thousands of times a second. Where that leads to an error outside a transaction, the text is parsed again and nobody sees it.',
    allows: null,
  },
  {
    what: 'Definitions that are noticed late',
    how: "A replaced trigger, an attached partition and a column's new type, when they came past the router: with the next change of a function, view or policy.",
    why: 'The counters that tell of a change do not tell of these.',
    allows: null,
  },
  {
    what: 'Settings that a function makes of strings',
    how: "`EXECUTE` of a string that no constant begins may set a setting with a dot in its name. If no string of the function mentions `SET` or `set_config`, the client loses that setting when it gets another connection. Where a function sets one for its transaction only, `current_setting(name, true)` may later give '' for NULL, or NULL for ''.",
    why: 'PostgreSQL lists such settings nowhere.',
    allows: ({ plain, router, step, setup }) =>
      step.includes('current_setting(') &&
      /set_config\('\w+¤\.\w+', '\w*', true\)/.test(setup) &&
      plain.map(emptyForNull).join() === router.map(emptyForNull).join(),
  },
  {
    what: 'Read-only transactions on replicas',
    how: 'Session locks that a function takes in one end with the transaction.',
    why: 'The connection to the replica is not kept for the client.',
    allows: null,
  },
  {
    what: 'Read-only transactions that cannot stay on their replica',
    how: 'One that comes to a statement which only the primary may take is done again there, and goes on. Where others have committed meanwhile, so that it would have got another answer, it gets 40001.',
    why: 'That a transaction needs the primary may be known only in the middle of it.',
    allows: ({ plain, router }) =>
      !hasError(plain, '40001') && router.some(line => line.includes('C:40001') && line.includes('could not continue on another server')),
  },
  {
    what: "The standby's settings",
    how: 'A client is told `in_hot_standby = off` and may always write, whichever server answers its reads.',
    why: 'A client has one server to think of, and that one takes writes.',
    allows: null,
  },
  {
    what: '`SET understudy.…`, `SHOW understudy.…`',
    how: 'They are answered by the router. They cannot share a text or a group of the extended protocol with other statements.',
    why: 'No server knows them.',
    allows: null,
  },
  {
    what: 'Names that begin with `understudy_`',
    how: 'Prepared statements of the protocol go by such names on the servers; the view `pg_prepared_statements` shows them.',
    why: 'Two clients may have given one name to two statements, and share a connection.',
    allows: null,
  },
  {
    what: 'Query time-out of the router',
    how: 'The server is told to cancel: the client gets 57014, as if somebody had asked.',
    why: 'The server ends the statement, and says why in its own words.',
    allows: null,
  },
  {
    what: 'Authentication',
    how: 'SCRAM-SHA-256 only, beside a certificate where `tls.clientCa` is set. Roles with an md5 hash, `trust`, LDAP, GSSAPI and peer do not work.',
    why: 'With SCRAM the router can log in to the servers as the client without ever knowing a password.',
    allows: null,
  },
  {
    what: '`pg_hba.conf`',
    how: "It sees the router's address. Rules by address of the client belong in front of the router.",
    why: 'The connection to the server comes from the router.',
    allows: null,
  },
  {
    what: 'GSSAPI encryption',
    how: 'It is refused; libpq goes on without it.',
    why: 'It ends at the server, and nothing could be routed. TLS takes its place.',
    allows: null,
  },
  {
    what: '`CONNECTION LIMIT` of a role',
    how: 'It is counted in clients at the router, as PostgreSQL counts connections. Superusers are exempt, as there.',
    why: 'The servers see fewer connections than there are clients.',
    allows: null,
  },
  {
    what: '`CONNECTION LIMIT` of a database',
    how: "The servers count the router's connections to the database, one of which is for its own questions. A client that gets none waits, at most `proxy.queueTimeoutMs`, and then hears 53300.",
    why: 'What the definitions of a database lead to can only be read there.',
    allows: null,
  },
  {
    what: 'Failover',
    how: 'An open transaction goes on at the next primary, or gets an error and the connection goes on; a server would end the connection.',
    why: 'The client has lost a transaction at most, not its server.',
    allows: null,
  },
  {
    what: 'A full disk',
    how: 'When the primary has less than 16 MB left and no other member has more, `INSERT`, `UPDATE`, `MERGE` and `COPY FROM` get 53100 (`No space left on device`), though a server might still find room for some of them.',
    why: 'A server that finds no room for its WAL ends, and then nobody reads there either.',
    allows: null,
  },
  {
    what: 'What the server shows of changes',
    how: "The `query` of a session in `pg_stat_activity` may be the router's question for the ID of its transaction, and a single change sent as plain text is `bind` and `execute` in the server's log.",
    why: 'Only so the outcome of a commit is known when the server is lost.',
    allows: null,
  },
];

/** The exception that covers what was seen; null: it must not be. */
export const exceptionFor = (seen: Seen): Exception | null => MAY_DIFFER.find(({ allows }) => allows?.(seen)) ?? null;
