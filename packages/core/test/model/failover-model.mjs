// An executable model of the failover protocol (see docs/internals/failover.md). It visits every reachable state of a
// small cluster, and checks that no newly promoted primary lacks an acknowledged write. Crashes and partitions need no
// steps of their own: an absent member simply takes no steps, and every interleaving is visited.
//
//   node failover-model.mjs [terms=3] [entries=2] [limit=9000000] [trace=0] complete in 3,817,079
//   states; give Node.js --max-old-space-size=6000
//
// Each of these options disables one rule. The model then finds a lost write, and prints the shortest trace to it:
//   recruit=1 promote after one vote instead of an election quorum joint=0 an election under an unestablished rule
//   ignores the earlier rules barrier=0 the store takes a smaller cohort (or leaves acks 0) before its members have
//   every acknowledged write syncfirst=0 the winner accepts writes before its synchronous names are set oldack=1
//   (terms=4 entries=1) writes of an older term count as acknowledged before the new rule is established (Raft, figure
//   8)
//
// restore=1 adds an in-place restore, after which no primary may have the data from before it. lossy=1 allows elections
// without a quorum, and then checks only that. oldvotes=1 lets members vote with the data from before the restore.
//
// reader=1 adds a quorum read (src/failover/election/quorum-read.ts), whose floor must be past every write that was
// acknowledged before the read began. With terms=2, each of these shortcuts leads to a stale read:
//   reader=cached-rule    the rule was read before the read began
//   reader=members-first  the members are asked before the rule is read
//   reader=one-replica    one answer is enough
//   reader=no-promotion   the floor of a term that is not established may lie before its promotion point
//
// views=1 adds a router that may lose the store, and reads from the primary of its view until that view expires
// (src/failover/election/view-expiry.ts). With terms=2, each of these shortcuts leads to a stale read:
//   views=no-wait        a new primary does not wait for views to expire
//   views=from-proposal  the wait begins with the proposal, and not with the election

const opt = Object.fromEntries(process.argv.slice(2).map(a => a.split('=')));
const on = (name, byDefault) => (opt[name] ?? byDefault) === '1';
const ELECTION_QUORUM = !on('recruit', '0'),
  JOINT = on('joint', '1'),
  BARRIER = on('barrier', '1');
const SYNC_FIRST = on('syncfirst', '1'),
  OLD_ACK = on('oldack', '0'),
  TRACE = on('trace', '1');
const RESTORE = on('restore', '0'),
  LOSSY = on('lossy', '0'),
  OLD_VOTES = on('oldvotes', '0');
const MAX_TERM = +(opt.terms ?? 3),
  MAX_WRITES = +(opt.entries ?? 2),
  LIMIT = +(opt.limit ?? 9e6);
const READER = opt.reader,
  VIEWS = opt.views;
const MEMBERS = [0, 1, 2];

// Sets of members are bit masks. A WAL is a string in which a letter is a write, and a digit marks the promotion that
// began that term.
const bit = i => 1 << i;
const size = set => {
  let n = 0;
  for (; set; set >>= 1) n += set & 1;
  return n;
};
const others = i => 0b111 & ~bit(i);
const isWrite = c => c > '9';
const lastTerm = wal => {
  for (let i = wal.length - 1; i >= 0; i--) if (!isWrite(wal[i])) return +wal[i];
  return 0;
};
const better = (a, b) => (lastTerm(a) !== lastTerm(b) ? lastTerm(a) > lastTerm(b) : a.length > b.length);
const commonPrefix = (a, b) => {
  let n = 0;
  while (n < a.length && a[n] === b[n]) n++;
  return a.slice(0, n);
};

const BLOCKED = { cohort: 0, acks: 1 };
const isBlocked = sync => sync?.acks > size(sync?.cohort);

const start = {
  promised: [1, 1, 1],
  wal: ['1', '1', '1'],
  primaryOf: [1, 0, 0],
  follows: [0, 1, 1], // Terms; 0 means none.
  sync: [{ cohort: 0b110, acks: 1 }, null, null], // The commit quorum in force on each primary.
  rule: { term: 1, primary: 0, cohort: 0b110, acks: 1, established: true, before: [] }, // The rule in the store.
  proposal: 1,
  acknowledged: '',
  writes: 0,
  restored: 0, // The term that a restore began.
  staged: -1, // The member that has yet to swap in the restored data.
  read: null, // The quorum read in progress; see `readerSteps`.
  view: null, // The view of a router, until it expires; see `viewSteps`.
};
const change = (s, f) => {
  const n = {
    ...s,
    promised: [...s.promised],
    wal: [...s.wal],
    primaryOf: [...s.primaryOf],
    follows: [...s.follows],
    sync: s.sync.map(x => x && { ...x }),
    rule: { ...s.rule },
  };
  f(n);
  return n;
};
const resign = (n, i) => {
  n.primaryOf[i] = 0;
  n.sync[i] = null;
};

// Voters form a quorum if they include the primary (which has every write that it acknowledged), or if too few cohort
// members remain to acknowledge.
const isRevocationQuorum = (rule, voters) =>
  (voters & bit(rule.primary)) !== 0 ||
  (rule.acks > 0 && size(voters & rule.cohort) >= size(rule.cohort) - rule.acks + 1);
const chain = (rules, voters) => {
  for (const r of rules) {
    if (!isRevocationQuorum(r, voters)) return false;
    if (voters & bit(r.primary)) return true;
  }
  return true;
};
const hasElectionQuorum = (rule, voters) =>
  ELECTION_QUORUM
    ? rule.established || !JOINT
      ? isRevocationQuorum(rule, voters)
      : chain([rule, ...[...rule.before].reverse()], voters)
    : size(voters) >= 1;

function* steps(s) {
  const { rule } = s,
    leader = rule.primary,
    leads = s.primaryOf[leader] === rule.term;
  for (const i of MEMBERS) {
    const term = s.primaryOf[i],
      sync = s.sync[i];
    if (term && s.writes < MAX_WRITES)
      yield [
        `write at ${i}`,
        change(s, n => {
          n.wal[i] += 'abcdef'[n.writes++];
        }),
      ];
    const hasCurrentData = OLD_VOTES || lastTerm(s.wal[i]) >= s.restored;
    // The restore also undoes what the old primary acknowledges until its data is swapped.
    if (term && term >= s.restored)
      for (const w of s.wal[i])
        if (isWrite(w) && !s.acknowledged.includes(w)) {
          const ofThisTerm = s.wal[i].indexOf(w) > s.wal[i].indexOf(String(term));
          if (!OLD_ACK && !ofThisTerm && !(rule.established && rule.term === term)) continue;
          const holders = MEMBERS.filter(
            f => f !== i && sync.cohort & bit(f) && s.follows[f] === term && s.wal[f].includes(w),
          );
          if (holders.length >= sync.acks)
            yield [
              `acknowledge ${w} at ${i}`,
              change(s, n => {
                n.acknowledged = [...n.acknowledged, w].sort().join('');
              }),
            ];
        }
    for (const p of MEMBERS)
      if (
        p !== i &&
        !term &&
        s.primaryOf[p] &&
        s.follows[i] === s.primaryOf[p] &&
        s.wal[p].startsWith(s.wal[i]) &&
        s.wal[i] !== s.wal[p]
      )
        yield [
          `${i} receives from ${p}`,
          change(s, n => {
            n.wal[i] = s.wal[p].slice(0, s.wal[i].length + 1);
          }),
        ];
    if (s.proposal > s.promised[i])
      yield [
        `${i} promises ${s.proposal}`,
        change(s, n => {
          n.promised[i] = s.proposal;
          n.follows[i] = 0;
          resign(n, i);
        }),
      ];
    if (rule.term >= s.promised[i] && leader !== i && leads && s.follows[i] !== rule.term)
      yield [
        `${i} follows ${leader}`,
        change(s, n => {
          n.promised[i] = n.follows[i] = rule.term;
          resign(n, i);
          n.wal[i] = commonPrefix(s.wal[i], s.wal[leader]);
        }),
      ];
    if (leader === i && rule.term >= s.promised[i] && !s.wal[i].includes(String(rule.term)) && hasCurrentData)
      yield [
        `${i} is promoted`,
        change(s, n => {
          n.promised[i] = n.primaryOf[i] = rule.term;
          n.follows[i] = 0;
          n.wal[i] += rule.term;
          n.sync[i] = !SYNC_FIRST ? { cohort: 0, acks: 0 } : VIEWS ? BLOCKED : { cohort: rule.cohort, acks: rule.acks };
        }),
      ];
    const lacksNames = SYNC_FIRST ? isBlocked(sync) && !mustWaitForView(s) : rule.acks && sync?.cohort !== rule.cohort;
    if (term && rule.term === term && lacksNames)
      yield [
        `${i} sets its synchronous names`,
        change(s, n => {
          n.sync[i] = { cohort: rule.cohort, acks: rule.acks };
        }),
      ];
  }
  if (RESTORE) yield* restoreSteps(s);
  if (s.proposal < MAX_TERM)
    yield [
      `propose term ${s.proposal + 1}`,
      change(s, n => {
        n.proposal++;
        n.view &&= { ...s.view, isAfterProposal: false };
      }),
    ];
  if (s.proposal > rule.term) {
    const mayVote = i => s.promised[i] === s.proposal && (OLD_VOTES || lastTerm(s.wal[i]) >= s.restored);
    const promised = MEMBERS.reduce((set, i) => (mayVote(i) ? set | bit(i) : set), 0);
    for (let voters = promised; voters; voters = (voters - 1) & promised) {
      if (!LOSSY && !hasElectionQuorum(rule, voters)) continue;
      const winner = MEMBERS.filter(i => voters & bit(i)).reduce((best, i) =>
        better(s.wal[i], s.wal[best]) ? i : best,
      );
      for (const cohort of new Set([others(winner), voters & ~bit(winner)]))
        yield [
          `elect ${winner}, cohort ${cohort.toString(2)}`,
          change(s, n => {
            const { primary, cohort: c, acks } = rule;
            n.rule = {
              term: s.proposal,
              primary: winner,
              cohort,
              acks: cohort ? 1 : 0,
              established: false,
              before: [...rule.before, { primary, cohort: c, acks }],
              promotion: READER && rule.established ? s.wal[winner].length : 0,
            };
            n.view &&= { ...s.view, isAfterElection: false };
          }),
        ];
    }
  }
  const holdMarker = MEMBERS.filter(f => rule.cohort & bit(f) && s.wal[f].includes(String(rule.term))).length;
  if (!rule.established && leads && !isBlocked(s.sync[leader]) && holdMarker >= rule.acks)
    yield [
      'establish',
      change(s, n => {
        n.rule.established = true;
        n.rule.before = [];
        n.rule.promotion = 0;
      }),
    ];
  if (leads && !isBlocked(s.sync[leader])) yield* cohortSteps(s);
  if (READER) yield* readerSteps(s);
  if (VIEWS) yield* viewSteps(s);
}

// A view names a `primary` and its `term`. The store confirms it outside an election, and so does a commit that the
// primary's standbys acknowledge. The view records whether that was after the last proposal and election.
function* viewSteps(s) {
  const { rule, view } = s;
  const confirm = ({ primary, term }) =>
    change(s, n => {
      n.view = { primary, term, isAfterProposal: true, isAfterElection: true };
    });
  if (rule.established && s.proposal === rule.term) yield ['the store confirms the view', confirm(rule)];
  if (!view) return;
  const sync = s.primaryOf[view.primary] === view.term && s.sync[view.primary];
  if (sync?.acks && MEMBERS.filter(i => sync.cohort & bit(i) && s.follows[i] === view.term).length >= sync.acks)
    yield ['a commit confirms the view', confirm(view)];
  yield ['the view expires', { ...s, view: null }];
}

// The model has no clock. A wait for a view's lifetime can end only after each view that was confirmed before the wait
// began has expired.
function mustWaitForView({ rule, view, primaryOf }) {
  const [old] = rule.before;
  if (!view || VIEWS === 'no-wait' || !old || !primaryOf[old.primary] || old.primary === rule.primary) return false;
  return VIEWS === 'from-proposal' ? !view.isAfterProposal : !view.isAfterElection;
}

// A read has the writes that it `needs`, its copy of the `rule`, the members that it has `asked`, and its `floor`: the
// length of the longest WAL among their answers. A read needs the most if it begins just before its first request, so
// it begins in the step that reads the rule. A read that has a sufficient floor ends, and the next one may begin.
function* readerSteps(s) {
  const { read } = s;
  const advance = fields =>
    change(s, n => {
      n.read = { ...read, ...fields };
      if (hasFloor(n.read) && !findMissedWrite(n)) n.read = null;
    });
  const { term, primary, cohort, acks, established, promotion = 0 } = s.rule;
  const minFloor = READER === 'no-promotion' ? 0 : promotion;
  const rule = (established || promotion) && acks > 0 ? { term, primary, cohort, acks, minFloor } : null;
  const begun = { needs: s.acknowledged, asked: 0, floor: 0 };
  if (!read?.needs) {
    if (READER === 'cached-rule' && !read) {
      if (rule) yield ['the router caches the rule', advance({ rule })];
    } else if (!s.acknowledged) return;
    else if (READER === 'cached-rule' || READER === 'members-first') yield ['a read begins', advance(begun)];
    else if (rule) yield ['a read begins, and reads the rule', advance({ ...begun, rule })];
    return;
  }
  if (!read.rule && rule) yield ['the read reads the rule', advance({ rule })];
  const unasked = (read.rule?.cohort ?? others(primary)) & ~read.asked;
  for (const i of MEMBERS)
    if (unasked & bit(i))
      yield [
        `the read asks ${i}`,
        advance({ asked: read.asked | bit(i), floor: Math.max(read.floor, s.wal[i].length) }),
      ];
}

const hasFloor = ({ rule, asked }) =>
  rule && asked && (READER === 'one-replica' || isRevocationQuorum(rule, asked & rule.cohort));

// The floor is a position on the timeline of the read's rule, so it covers no write of a later term.
const findMissedWrite = ({ read, wal }) =>
  [...read.needs].find(w => {
    const holder = wal.find(each => each.includes(w));
    const upToWrite = holder.slice(0, holder.indexOf(w) + 1);
    return upToWrite.length > Math.max(read.floor, read.rule.minFloor) || lastTerm(upToWrite) > read.rule.term;
  });

// The store makes the primary of an established term the primary of the next one. That member then stops its server,
// swaps its data, and starts again.
function* restoreSteps(s) {
  const { term, primary, established } = s.rule;
  if (!s.restored && established && s.proposal === term && term < MAX_TERM)
    yield [
      `restore at ${primary}`,
      change(s, n => {
        n.restored = ++n.proposal;
        n.rule = { term: n.restored, primary, cohort: 0, acks: 0, established: true, before: [] };
        n.staged = primary;
        n.acknowledged = '';
      }),
    ];
  if (s.staged >= 0)
    yield [
      `${s.staged} swaps its data`,
      change(s, n => {
        resign(n, s.staged);
        n.follows[s.staged] = 0;
        n.wal[s.staged] = `1${s.restored}`;
        n.staged = -1;
      }),
    ];
  else if (term === s.restored && term >= s.promised[primary] && !s.primaryOf[primary])
    yield [
      `${primary} starts on the restored data`,
      change(s, n => {
        n.promised[primary] = n.primaryOf[primary] = term;
        n.sync[primary] = { cohort: 0, acks: 0 };
      }),
    ];
}

// To grow the cohort or lower acks, change the store first. To shrink the cohort or raise acks, change PostgreSQL
// first, pass a barrier, then change the store.
function* cohortSteps(s) {
  const { rule } = s,
    p = rule.primary,
    sync = s.sync[p];
  const inStore = f => change(s, n => f(n.rule)),
    inPostgres = f => change(s, n => f(n.sync[p]));
  if (sync.cohort === rule.cohort && sync.acks === rule.acks) {
    for (const f of MEMBERS) {
      if (sync.cohort & bit(f) && size(sync.cohort) > 1)
        yield [
          `shrink by ${f} in PostgreSQL`,
          inPostgres(x => {
            x.cohort &= ~bit(f);
          }),
        ];
      if (f !== p && rule.acks && !(rule.cohort & bit(f)))
        yield [
          `grow by ${f} in the store`,
          inStore(r => {
            r.cohort |= bit(f);
          }),
        ];
      if (f !== p && !rule.acks)
        yield [
          `back to acks 1 with ${f} in PostgreSQL`,
          inPostgres(x => {
            x.cohort = bit(f);
            x.acks = 1;
          }),
        ];
    }
    if (rule.acks)
      yield [
        'acks 0 in the store',
        inStore(r => {
          r.cohort = r.acks = 0;
        }),
      ];
    return;
  }
  const shrinks = rule.acks === sync.acks && (sync.cohort & ~rule.cohort) === 0,
    grows = rule.acks === sync.acks && (rule.cohort & ~sync.cohort) === 0;
  if (shrinks || (!rule.acks && sync.acks)) {
    const caughtUp = MEMBERS.filter(
      f => sync.cohort & bit(f) && s.follows[f] === rule.term && s.wal[f] === s.wal[p],
    ).length;
    if (!BARRIER || caughtUp >= sync.acks)
      yield [
        'the store follows PostgreSQL',
        inStore(r => {
          r.cohort = sync.cohort;
          r.acks = sync.acks;
        }),
      ];
  }
  if (grows || (!rule.acks && sync.acks))
    yield [
      'PostgreSQL follows the store',
      inPostgres(x => {
        x.cohort = rule.cohort;
        x.acks = rule.acks;
      }),
    ];
}

const violation = s => {
  const { term, primary } = s.rule;
  if (s.restored && s.primaryOf[primary] === term && !s.wal[primary].includes(String(s.restored)))
    return `primary ${primary} of term ${term} has the data from before the restore`;
  const missed = s.read && hasFloor(s.read) && findMissedWrite(s);
  if (missed) return `a read misses the acknowledged write ${missed}`;
  const answers = s.view && s.primaryOf[s.view.primary] === s.view.term;
  const unseen = answers && [...s.acknowledged].find(w => !s.wal[s.view.primary].includes(w));
  if (unseen) return `a read from the replaced primary misses the acknowledged write ${unseen}`;
  const lost = !LOSSY && s.primaryOf[primary] === term && [...s.acknowledged].find(w => !s.wal[primary].includes(w));
  return lost ? `primary ${primary} of term ${term} lacks the acknowledged write ${lost}` : null;
};

const short = r => `${r.primary}${r.cohort}${r.acks}`;
const key = s =>
  [
    s.promised.join(''),
    s.wal.join(),
    s.primaryOf.join(''),
    s.follows.join(''),
    s.sync.map(x => (x ? `${x.cohort}${x.acks}` : '-')).join(''),
    s.rule.term + short(s.rule) + (s.rule.established ? 'e' : '') + s.rule.before.map(short).join(';'),
    s.rule.promotion || '',
    s.proposal + s.acknowledged + s.writes,
    `${s.restored}${s.staged}`,
    s.read
      ? [
          s.read.rule && s.read.rule.term + short(s.read.rule) + s.read.rule.minFloor,
          s.read.needs,
          s.read.asked,
          s.read.floor,
        ]
      : '',
    s.view ? Object.values(s.view) : '',
  ].join('|');

const from = new Map([[key(start), null]]);
let frontier = [start],
  depth = 0,
  found = null;
search: while (frontier.length && from.size < LIMIT) {
  const reached = [];
  for (const s of frontier)
    for (const [step, n] of steps(s)) {
      const k = key(n);
      if (from.has(k)) continue;
      from.set(k, TRACE ? [step, key(s)] : null);
      if (violation(n)) {
        found = { what: violation(n), at: k };
        break search;
      }
      reached.push(n);
    }
  frontier = reached;
  depth++;
}
if (found) {
  const trace = [];
  for (let k = found.at; from.get(k); k = from.get(k)[1]) trace.push(from.get(k)[0]);
  console.log(`VIOLATION: ${found.what}\n  ${trace.reverse().join('\n  ')}`);
  process.exit(1);
}
console.log(`${frontier.length ? 'limit reached' : 'complete'}: no violation in ${from.size} states, depth ${depth}`);
