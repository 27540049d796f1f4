import { describe, expect, test } from 'vitest';
import {
  type ConnectionLossFacts,
  type ContinuityFailure,
  decideContinuity,
  type LockFindings,
  type LostRequestFacts,
  type RequestContinuityFacts,
  type RequestDoubt,
  type SessionFacts,
  type TransactionContinuityFacts,
} from '../../src/continuity/index.ts';

const SESSION: SessionFacts = { continuity: 'on', lostState: [], replayDisabledReason: null };
const OFF = { session: { ...SESSION, continuity: 'off' } } as const;
const COMMITS_ONLY = { session: { ...SESSION, continuity: 'commits' } } as const;
const UNRECORDED = { session: { ...SESSION, replayDisabledReason: 'too long' } };
const LOST_STATE = { session: { ...SESSION, lostState: ['temporary objects', 'notifications'] } } as const;

const IS_OFF = 'understudy.continuity is off';
const IS_COMMITS_ONLY = 'understudy.continuity is commits';
const HAS_LOST_STATE = 'the session lost temporary objects, notifications with the server';
const OUT_OF_ATTEMPTS = 'it was lost with several servers';

const RETRY = { kind: 'retry' };
const fail = (error: ContinuityFailure['error'], reason = '') => ({ kind: 'fail', error, reason });
const check = (subject: string) => ({ kind: 'check', subject });

type Table<Facts> = readonly (readonly [name: string, facts: Partial<Facts>, expected: object])[];

describe('when a connection is lost', () => {
  const LOSS: ConnectionLossFacts = {
    stage: 'connection',
    server: 'primary',
    cause: 'reset',
    wasTerminated: false,
    receivedAllOutput: false,
    isMidRow: false,
    session: SESSION,
    transaction: 'none',
    requests: [],
  };
  const PLAIN: LostRequestFacts = {
    statusBefore: 'I',
    statusAfter: 'I',
    control: 'none',
    awaitsSync: false,
    isComplete: true,
    isOutOfAttempts: false,
    isReplicaRead: false,
    doubtfulRead: null,
    mayCommit: false,
    mayHaveExternalEffects: false,
    isUndoneByAbort: true,
    transactionId: 'not-requested',
    responseStarted: false,
    error: 'none',
  };
  const shape =
    (base: Partial<LostRequestFacts>) =>
    (change: Partial<LostRequestFacts> = {}): LostRequestFacts => ({ ...PLAIN, ...base, ...change });
  const set = shape({ isUndoneByAbort: false });
  const read = shape({ isReplicaRead: true });
  const write = shape({ mayCommit: true });
  const trackedWrite = shape({ mayCommit: true, transactionId: 'received' });
  const begin = shape({ control: 'begin', statusAfter: 'T' });
  const statement = shape({ statusBefore: 'T', statusAfter: 'T' });
  const commit = shape({ control: 'commit', statusBefore: 'T', mayCommit: true, transactionId: 'received' });
  const emptyCommit = shape({ control: 'commit', statusBefore: 'T' });
  const rollback = shape({ control: 'end', statusBefore: 'T' });

  const alone = (...requests: LostRequestFacts[]) => ({ requests });
  const inTransaction = (...requests: LostRequestFacts[]) => ({ transaction: 'lost', requests }) as const;
  const unchanged = (...requests: LostRequestFacts[]) => ({ transaction: 'lost-unchanged', requests }) as const;
  const REPLICA = { server: 'replica' } as const;
  const EXITED = { receivedAllOutput: true };
  const TERMINATED = { wasTerminated: true };
  const STARTED = { responseStarted: true };
  const INCOMPLETE = { isComplete: false };
  const EXTERNAL = { mayHaveExternalEffects: true };
  const EXHAUSTED = { isOutOfAttempts: true };
  const FATAL = { error: 'fatal' } as const;
  const ID_PENDING = { transactionId: 'requested' } as const;

  const replay = (...doubts: RequestDoubt[]) => ({ kind: 'replay', doubts });
  const checkCommits = (...doubts: RequestDoubt[]) => ({ kind: 'check-commit-status', doubts });
  const abandon = (reason: string, ...outcomes: ('retry' | ContinuityFailure['error'])[]) => ({
    kind: 'abandon',
    reason,
    requests: outcomes.map(outcome => {
      if (outcome === 'retry') return RETRY;
      return fail(outcome, outcome === 'read-interrupted' ? '' : outcome === 'no-server' ? 'reset' : reason);
    }),
  });
  const NO_RECORD = 'it ran outside a recorded transaction';
  const PARTIAL = 'part of it had been sent or answered';
  const SEVERAL = 'several statements had been sent at once';
  const UNTRACKED = 'the router could not ask for its transaction ID';
  const NO_ID = 'the server had not reported its transaction ID';
  const UNKNOWN = 'outcome-unknown';
  const ROLLED_BACK = 'rolled-back';

  const TABLE: Table<ConnectionLossFacts> = [
    ['half a row was sent', { isMidRow: true, ...inTransaction() }, { kind: 'disconnect' }],
    ['an idle session', {}, abandon(NO_RECORD)],
    ['the transaction is on another connection', { transaction: 'elsewhere' }, abandon(NO_RECORD)],
    [
      'BEGIN while a transaction is elsewhere',
      { transaction: 'elsewhere', ...alone(begin()) },
      abandon(NO_RECORD, ROLLED_BACK),
    ],

    ['an idle transaction', inTransaction(), replay()],
    ['statements of a transaction', inTransaction(statement(), statement()), replay('none', 'none')],
    ['a transaction with continuity off', { ...OFF, ...inTransaction(statement()) }, abandon(IS_OFF, ROLLED_BACK)],
    ['a transaction with continuity commits', { ...COMMITS_ONLY, ...inTransaction() }, abandon(IS_COMMITS_ONLY)],
    ['a transaction without a record', { ...UNRECORDED, ...inTransaction() }, abandon('too long')],
    ['a transaction with lost state', { ...LOST_STATE, ...inTransaction() }, abandon(HAS_LOST_STATE)],
    [
      'a half-answered statement',
      inTransaction(statement(STARTED), statement()),
      abandon(PARTIAL, ROLLED_BACK, ROLLED_BACK),
    ],
    ['a half-sent statement', inTransaction(statement(INCOMPLETE)), abandon(PARTIAL, ROLLED_BACK)],
    [
      'a statement that was lost too often',
      inTransaction(statement(EXHAUSTED), statement()),
      abandon(OUT_OF_ATTEMPTS, ROLLED_BACK, ROLLED_BACK),
    ],
    [
      'a read in a transaction',
      { ...OFF, ...inTransaction(statement({ isReplicaRead: true })) },
      abandon(IS_OFF, ROLLED_BACK),
    ],
    ['a ROLLBACK', inTransaction(rollback()), replay('none')],
    ['a ROLLBACK with continuity off', { ...OFF, ...inTransaction(rollback()) }, abandon(IS_OFF, ROLLED_BACK)],
    [
      'external effects in the transaction are checked later',
      inTransaction(statement(EXTERNAL), rollback(EXTERNAL)),
      replay('none', 'none'),
    ],
    ['external effects without an end are checked later', inTransaction(statement(EXTERNAL)), replay('none')],
    ['a read behind the end', inTransaction(rollback(), read()), replay('none', 'none')],
    [
      'external effects behind the end',
      inTransaction(rollback(), read(), set(EXTERNAL)),
      abandon(
        'a request behind it may have had effects outside the database',
        ROLLED_BACK,
        'read-interrupted',
        ROLLED_BACK,
      ),
    ],
    ['external effects that never started', inTransaction(rollback(FATAL), set(EXTERNAL)), replay('none', 'none')],

    ['BEGIN with the first statement', alone(begin(), statement()), replay('begin', 'none')],
    ['BEGIN with continuity off', { ...OFF, ...alone(begin()) }, abandon(IS_OFF, ROLLED_BACK)],
    ['BEGIN behind a read', alone(set(), begin()), abandon(NO_RECORD, ROLLED_BACK, ROLLED_BACK)],
    ['BEGIN up to ROLLBACK', alone(begin(), rollback()), abandon(NO_RECORD, ROLLED_BACK, ROLLED_BACK)],
    ['BEGIN up to COMMIT', alone(begin(), commit()), abandon(SEVERAL, UNKNOWN, UNKNOWN)],

    ['the COMMIT of reads', unchanged(emptyCommit()), replay('none')],
    ['the COMMIT of unrecorded reads', { ...UNRECORDED, ...unchanged(emptyCommit()) }, replay('none')],
    ['idle after reads, with continuity off', { ...OFF, ...unchanged() }, replay()],
    [
      'the COMMIT of reads with lost state',
      { ...LOST_STATE, ...unchanged(emptyCommit()) },
      abandon(HAS_LOST_STATE, ROLLED_BACK),
    ],
    [
      'more than a COMMIT after unrecorded reads',
      { ...UNRECORDED, ...unchanged(statement(), emptyCommit()) },
      abandon('too long', ROLLED_BACK, ROLLED_BACK),
    ],
    [
      'the COMMIT of an unrecorded SET',
      { ...UNRECORDED, ...inTransaction(emptyCommit()) },
      abandon('too long', ROLLED_BACK),
    ],

    ['a COMMIT with its ID', inTransaction(commit()), checkCommits('commit')],
    ['a COMMIT with its ID, after an exit', { ...EXITED, ...inTransaction(commit()) }, checkCommits('commit')],
    ['a COMMIT without its ID', inTransaction(commit(ID_PENDING)), abandon(NO_ID, UNKNOWN)],
    ['a COMMIT without its ID, after an exit', { ...EXITED, ...inTransaction(commit(ID_PENDING)) }, replay('none')],
    [
      'the same without replay',
      { ...EXITED, ...COMMITS_ONLY, ...inTransaction(commit(ID_PENDING)) },
      checkCommits(ROLLED_BACK),
    ],
    [
      'an untracked COMMIT',
      { ...EXITED, ...inTransaction(commit({ transactionId: 'not-requested' })) },
      abandon(UNTRACKED, UNKNOWN),
    ],
    [
      'an untracked COMMIT that was aborted',
      { ...OFF, ...inTransaction(commit({ transactionId: 'not-requested', ...FATAL })) },
      abandon(IS_OFF, ROLLED_BACK),
    ],
    ['a COMMIT that was aborted', inTransaction(commit(FATAL)), replay('none')],
    ['a COMMIT behind a statement', inTransaction(statement(), commit()), abandon(SEVERAL, UNKNOWN, UNKNOWN)],
    [
      'a COMMIT with requests behind it',
      inTransaction(commit(), trackedWrite(), read()),
      checkCommits('commit', 'commit', 'none'),
    ],
    [
      'a COMMIT with an untracked write behind it',
      inTransaction(commit(), write()),
      abandon(SEVERAL, UNKNOWN, UNKNOWN),
    ],
    ['a COMMIT with a transaction behind it', inTransaction(commit(), begin()), abandon(SEVERAL, UNKNOWN, UNKNOWN)],
    ['two COMMITs', inTransaction(commit(), commit()), abandon(SEVERAL, UNKNOWN, UNKNOWN)],
    [
      'a tracked COMMIT is checked even if harmless',
      { ...OFF, ...inTransaction(commit({ mayCommit: false })) },
      checkCommits('commit'),
    ],

    ['a write with its ID', alone(trackedWrite()), checkCommits('commit')],
    ['a write with its ID and an error', alone(trackedWrite({ error: 'error' })), abandon(NO_ID, UNKNOWN)],
    ['a half-answered write', alone(trackedWrite(STARTED)), abandon('part of its response had been sent', UNKNOWN)],
    [
      'a half-answered write, after an exit',
      { ...EXITED, ...alone(write({ ...ID_PENDING, ...STARTED })) },
      abandon('part of its response had been sent', ROLLED_BACK),
    ],
    ['an untracked write', alone(write()), abandon(UNTRACKED, UNKNOWN)],
    ['a write without its ID', alone(write(ID_PENDING)), abandon(NO_ID, UNKNOWN)],
    [
      'writes behind one that did not commit',
      { ...EXITED, ...alone(write(ID_PENDING), write(), read()) },
      checkCommits(ROLLED_BACK, ROLLED_BACK, 'none'),
    ],
    [
      'a write ahead of one that did not commit',
      { ...EXITED, ...alone(trackedWrite(), write(ID_PENDING)) },
      checkCommits('commit', ROLLED_BACK),
    ],
    ['a read ahead of an untracked write', alone(read(), write()), abandon(SEVERAL, UNKNOWN, UNKNOWN)],
    [
      'a read that was lost too often, behind a write',
      alone(trackedWrite(), read(EXHAUSTED)),
      abandon(SEVERAL, UNKNOWN, UNKNOWN),
    ],

    ['a write that the server aborted', alone(write(FATAL)), abandon(NO_RECORD, 'retry')],
    [
      'an aborted write that was lost too often',
      alone(write({ ...FATAL, ...EXHAUSTED })),
      abandon(NO_RECORD, 'no-server'),
    ],
    [
      'an aborted write that may have done more',
      alone(write({ ...FATAL, isUndoneByAbort: false })),
      checkCommits(ROLLED_BACK),
    ],
    ['an aborted write with a read behind it', alone(write(FATAL), read()), checkCommits(ROLLED_BACK, 'none')],
    ['an aborted write that was half sent', alone(write({ ...FATAL, ...INCOMPLETE })), abandon(NO_RECORD, ROLLED_BACK)],
    [
      'writes on a terminated backend',
      { ...TERMINATED, ...alone(write(), write()) },
      abandon(SEVERAL, 'retry', 'retry'),
    ],
    [
      'a half-answered write on a terminated backend',
      { ...TERMINATED, ...alone(write(STARTED), write()) },
      abandon(SEVERAL, UNKNOWN, 'retry'),
    ],
    [
      'no retry ahead of an error',
      { ...TERMINATED, ...alone(write(), write(STARTED)) },
      abandon(SEVERAL, UNKNOWN, UNKNOWN),
    ],
    [
      'a transaction on a terminated backend',
      { ...TERMINATED, ...OFF, ...inTransaction(statement()) },
      abandon(IS_OFF, ROLLED_BACK),
    ],
    ['a write that was already to be retried', alone(write({ error: 'discarded' })), abandon(UNTRACKED, 'retry')],

    ['reads and SET', { ...OFF, ...alone(read(), set()) }, abandon(NO_RECORD, 'retry', 'retry')],
    ['a half-answered read', alone(read(STARTED), read()), abandon(NO_RECORD, 'read-interrupted', 'retry')],
    ['a read that was lost too often', alone(read(EXHAUSTED)), abandon(NO_RECORD, 'no-server')],
    ['a half-sent request', alone(set(INCOMPLETE)), abandon(NO_RECORD, ROLLED_BACK)],
    ['external effects without a commit', alone(set(EXTERNAL)), abandon(NO_RECORD, ROLLED_BACK)],
    ['a read that writes despite its hint', alone(read({ mayCommit: true })), abandon(UNTRACKED, UNKNOWN)],
    [
      'a read with a stale catalog',
      alone(read({ doubtfulRead: 'stale-catalog' }), set()),
      checkCommits('read', 'none'),
    ],
    ['a read of unknown names', alone(write({ doubtfulRead: 'unknown-names' })), checkCommits('read')],
    [
      'the same, lost too often',
      alone(write({ doubtfulRead: 'unknown-names', ...EXHAUSTED })),
      abandon(UNTRACKED, UNKNOWN),
    ],
    ['a SELECT that is known to write', alone(write({ doubtfulRead: 'stale-catalog' })), abandon(UNTRACKED, UNKNOWN)],

    [
      'replica: a transaction, whatever the continuity',
      { ...REPLICA, ...OFF, ...inTransaction(statement()) },
      replay('none'),
    ],
    [
      'replica: a transaction without a record',
      { ...REPLICA, ...UNRECORDED, ...inTransaction(statement()) },
      abandon('too long', ROLLED_BACK),
    ],
    ['replica: nothing commits', { ...REPLICA, ...inTransaction(commit()) }, replay('none')],
    [
      'replica: no outcome is unknown',
      { ...REPLICA, ...UNRECORDED, ...inTransaction(commit()) },
      abandon('too long', ROLLED_BACK),
    ],
    ['replica: BEGIN with the first statement', { ...REPLICA, ...alone(begin()) }, replay('none')],
    [
      'replica: a whole transaction',
      { ...REPLICA, ...alone(begin(), emptyCommit()) },
      abandon(NO_RECORD, 'retry', 'retry'),
    ],
    [
      'replica: a half-answered transaction',
      { ...REPLICA, ...alone(begin(STARTED), emptyCommit()) },
      abandon(NO_RECORD, ROLLED_BACK, ROLLED_BACK),
    ],
    ['replica: a half-sent request', { ...REPLICA, ...alone(set(INCOMPLETE)) }, abandon(NO_RECORD, ROLLED_BACK)],
    [
      'replica: reads with a hint',
      { ...REPLICA, ...alone(read({ mayCommit: true, ...STARTED }), read()) },
      abandon(NO_RECORD, 'read-interrupted', 'retry'),
    ],
  ];

  test.each(TABLE)('%s', (_, facts, expected) => {
    expect(decideContinuity({ ...LOSS, ...facts })).toEqual(expected);
  });
});

describe('for a lost request', () => {
  const REQUEST: RequestContinuityFacts = {
    stage: 'request',
    session: SESSION,
    doubt: 'none',
    mayHaveCrashedBackend: false,
    isOutOfAttempts: false,
    mayHaveForeignTables: false,
    findings: {},
  };
  const SILENT = { mayHaveCrashedBackend: true };
  const FOREIGN = { mayHaveForeignTables: true };
  const COMMITTED = { kind: 'committed' };
  const commit = (kind: 'committed' | 'rolled-back' | 'empty', externalEffect?: string | null) =>
    ({
      doubt: 'commit',
      findings: { commitStatus: { kind }, ...(externalEffect === undefined ? {} : { externalEffect }) },
    }) as const;

  const TABLE: Table<RequestContinuityFacts> = [
    ['no doubt', OFF, RETRY],
    ['a silent close', SILENT, check('crashedBackend')],
    ['a crash', { ...SILENT, findings: { crashedBackend: true } }, fail('backend-crashed')],
    ['no crash', { ...SILENT, findings: { crashedBackend: false } }, RETRY],
    [
      'a crash before a commit',
      { ...SILENT, doubt: 'rolled-back', findings: { crashedBackend: true } },
      fail('backend-crashed'),
    ],
    ['a silent close during a commit', { ...SILENT, doubt: 'commit' }, check('commitStatus')],

    ['a doubtful read', { doubt: 'read' }, check('mayHaveWritten')],
    ['a read that only reads', { doubt: 'read', findings: { mayHaveWritten: false } }, RETRY],
    [
      'a read that may write',
      { doubt: 'read', findings: { mayHaveWritten: true } },
      fail('outcome-unknown', 'it may have written by way of a view or a function'),
    ],

    ...(['begin', 'rolled-back'] as const).flatMap(
      (doubt): Table<RequestContinuityFacts> => [
        [`${doubt}: unchecked`, { doubt }, check('externalEffect')],
        [`${doubt}: no effects`, { doubt, findings: { externalEffect: null } }, RETRY],
        [
          `${doubt}: effects`,
          { doubt, ...FOREIGN, findings: { externalEffect: 'dblink' } },
          fail('rolled-back', 'dblink'),
        ],
        [`${doubt}: continuity commits`, { doubt, ...COMMITS_ONLY }, fail('rolled-back', IS_COMMITS_ONLY)],
        [`${doubt}: lost state`, { doubt, ...LOST_STATE }, fail('rolled-back', HAS_LOST_STATE)],
        [`${doubt}: no record`, { doubt, ...UNRECORDED }, fail('rolled-back', 'too long')],
        [`${doubt}: lost too often`, { doubt, isOutOfAttempts: true }, fail('rolled-back', OUT_OF_ATTEMPTS)],
      ],
    ),

    [
      'an unknown status',
      { doubt: 'commit', findings: { commitStatus: { kind: 'unknown', reason: 'why' } } },
      fail('outcome-unknown', 'why'),
    ],
    ['committed', { ...commit('committed'), ...FOREIGN, ...UNRECORDED }, COMMITTED],
    ['not committed', commit('rolled-back'), check('externalEffect')],
    ['not committed, no effects', commit('rolled-back', null), RETRY],
    ['not committed, effects', commit('rolled-back', 'dblink'), fail('rolled-back', 'dblink')],
    [
      'not committed, continuity commits',
      { ...commit('rolled-back'), ...COMMITS_ONLY },
      fail('rolled-back', IS_COMMITS_ONLY),
    ],
    [
      'not committed, foreign tables',
      { ...commit('rolled-back'), ...FOREIGN, ...COMMITS_ONLY },
      check('externalEffect'),
    ],
    ['not committed, foreign tables, no effects', { ...commit('rolled-back', null), ...FOREIGN }, RETRY],
    [
      'not committed, foreign tables, effects',
      { ...commit('rolled-back', 'far'), ...FOREIGN },
      fail('outcome-unknown', 'far'),
    ],
    [
      'not committed, foreign tables, no record',
      { ...commit('rolled-back'), ...FOREIGN, ...UNRECORDED },
      fail('outcome-unknown', 'too long'),
    ],
    ['no ID', commit('empty'), check('externalEffect')],
    ['no ID, no effects', commit('empty', null), COMMITTED],
    ['no ID, effects', commit('empty', 'far'), fail('outcome-unknown', 'far')],
  ];

  test.each(TABLE)('%s', (_, facts, expected) => {
    expect(decideContinuity({ ...REQUEST, ...facts })).toEqual(expected);
  });
});

describe('for a transaction that is on no server', () => {
  const TRANSACTION: TransactionContinuityFacts = {
    stage: 'transaction',
    session: SESSION,
    nextRequest: 'other',
    hasFailed: false,
    hasBeenOnPrimary: true,
    mayHaveChanges: true,
    mayHaveHeldLocks: true,
    hasWritten: true,
    hasUntrackedCommit: false,
    findings: { reads: 'verified' },
  };
  const REPLAY = { kind: 'replay' };
  const RESUME = { kind: 'resume' };
  const SAME = { replay: { kind: 'same' } } as const;
  const COMMIT_OF_READS = { nextRequest: 'commit', mayHaveChanges: false, hasWritten: false } as const;
  const UNVERIFIED = { findings: {} };
  const UNVERIFIABLE = { findings: { reads: 'unverifiable' } } as const;
  const NO_CATALOG = 'the catalog could not be read in time';
  const end = (outcome: string) => ({ kind: 'end', outcome });
  const holding = (type: string, mode: string, change: Partial<LockFindings> = {}) => ({
    findings: {
      ...SAME,
      locks: {
        locks: [['virtualxid', 'ExclusiveLock'] as const, [type, mode] as const],
        firstXidAfterLoss: '99',
        xmax: '99',
        hasOtherWriters: false,
        hasReusedSequenceValues: false,
        ...change,
      },
    },
  });
  const writing = (change: Partial<LockFindings>) => holding('transactionid', 'ExclusiveLock', change);
  const OVERTAKEN = fail('replay-failed', 'other transactions have written there while its rows were unlocked');
  const READ_LOCKS = [
    ['relation', 'AccessShareLock'],
    ['object', 'AccessShareLock'],
    ['relation', 'SIReadLock'],
    ['page', 'SIReadLock'],
    ['tuple', 'SIReadLock'],
  ] as const;
  const ROW_LOCKS = [
    ['transactionid', 'ExclusiveLock'],
    ['relation', 'RowShareLock'],
    ['relation', 'RowExclusiveLock'],
  ] as const;
  const OTHER_LOCKS = [
    ['advisory', 'ExclusiveLock'],
    ['advisory', 'ShareLock'],
    ['relation', 'ShareUpdateExclusiveLock'],
    ['relation', 'ShareLock'],
    ['relation', 'ShareRowExclusiveLock'],
    ['relation', 'ExclusiveLock'],
    ['relation', 'AccessExclusiveLock'],
    ['a type of a later version', 'RowExclusiveLock'],
  ] as const;

  const TABLE: Table<TransactionContinuityFacts> = [
    ['ROLLBACK', { nextRequest: 'rollback', ...OFF }, end('rollback')],
    ['COMMIT after a failure', { nextRequest: 'commit', hasFailed: true, mayHaveChanges: false }, end('rollback')],
    ['COMMIT without changes', { nextRequest: 'commit', mayHaveChanges: false, ...UNRECORDED }, end('commit')],
    ['COMMIT with changes', { nextRequest: 'commit' }, check('externalEffect')],
    ['a statement after a failure', { hasFailed: true }, check('externalEffect')],
    ['a statement without changes', { mayHaveChanges: false }, check('externalEffect')],
    ['no effects', { findings: { reads: 'verified', externalEffect: null } }, REPLAY],
    ['effects', { findings: { reads: 'verified', externalEffect: 'dblink' } }, fail('rolled-back', 'dblink')],
    ['continuity off', OFF, fail('rolled-back', IS_OFF)],
    ['no record', UNRECORDED, fail('rolled-back', 'too long')],
    ['only on replicas', { hasBeenOnPrimary: false, ...OFF }, REPLAY],
    ['only on replicas, no record', { hasBeenOnPrimary: false, ...UNRECORDED }, fail('rolled-back', 'too long')],

    ['ROLLBACK after unverified reads', { nextRequest: 'rollback', ...UNVERIFIED }, end('rollback')],
    ['COMMIT of unverified reads', { ...COMMIT_OF_READS, ...UNVERIFIED, ...OFF }, check('reads')],
    ['a statement after unverified reads', UNVERIFIED, check('reads')],
    ['the same with continuity off', { ...UNVERIFIED, ...OFF }, fail('rolled-back', IS_OFF)],
    ['COMMIT of unverifiable reads', { ...COMMIT_OF_READS, ...UNVERIFIABLE }, fail('rolled-back', NO_CATALOG)],
    ['COMMIT of reads in flight', { ...COMMIT_OF_READS, hasUntrackedCommit: true }, end('commit')],
    [
      'COMMIT of unverifiable reads in flight',
      { ...COMMIT_OF_READS, ...UNVERIFIABLE, hasUntrackedCommit: true },
      fail('outcome-unknown', NO_CATALOG),
    ],
    [
      'COMMIT in flight of reads that turned out to write',
      { nextRequest: 'commit', hasUntrackedCommit: true, ...UNRECORDED },
      fail('outcome-unknown', 'it may have written by way of a view or a function'),
    ],

    [
      'a failed replay',
      { findings: { replay: { kind: 'failed', reason: 'differs' } } },
      fail('replay-failed', 'differs'),
    ],
    ['replayed reads', { mayHaveHeldLocks: false, findings: SAME }, RESUME],
    ['replayed writes', { findings: SAME }, check('locks')],
    ['unreadable locks', writing({ locks: [] }), fail('replay-failed', 'its locks could not be read')],
    ...READ_LOCKS.map(
      ([type, mode]) => [`${type} ${mode} after other writes`, holding(type, mode, { xmax: '100' }), RESUME] as const,
    ),
    ...ROW_LOCKS.map(([type, mode]) => [`${type} ${mode} before other writes`, holding(type, mode), RESUME] as const),
    ...ROW_LOCKS.map(
      ([type, mode]) =>
        [`${type} ${mode} after other writes`, holding(type, mode, { xmax: '100' }), OVERTAKEN] as const,
    ),
    ...OTHER_LOCKS.map(
      ([type, mode]) =>
        [
          `${type} ${mode}`,
          holding(type, mode),
          fail('replay-failed', `another transaction may have held its lock in the meantime (${type} ${mode})`),
        ] as const,
    ),
    ['IDs beyond 2^53', writing({ firstXidAfterLoss: '9007199254740992', xmax: '9007199254740993' }), OVERTAKEN],
    [
      'row locks without a first ID',
      writing({ firstXidAfterLoss: null }),
      fail('replay-failed', 'it is not known whether other transactions have locked its rows since'),
    ],
    ['open writers', writing({ hasOtherWriters: true }), RESUME],
    ['reused sequence values', writing({ hasReusedSequenceValues: true }), RESUME],
    [
      'reused sequence values and open writers',
      writing({ hasReusedSequenceValues: true, hasOtherWriters: true }),
      fail('replay-failed', 'another transaction may have drawn its sequence values'),
    ],
  ];

  test.each(TABLE)('%s', (_, facts, expected) => {
    expect(decideContinuity({ ...TRANSACTION, ...facts })).toEqual(expected);
  });
});
