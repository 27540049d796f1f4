// The texts and quiz questions of the guided tour. They say only what holds for every run; conclusions.ts has the
// sentences about a run's results.

import type { TourChapter } from '../api/types.ts';

export const LAG_CHAPTER_DELAY_MS = 4000;

export const BLOG_LAB_DIRECTIONS =
  'In a checkout of Understudy, run `npm run blog` and open http://127.0.0.1:3000/lab. Move the slider “A post goes viral”, and watch how many reads reach each server.';

/** The text of one chapter. The chapter's action is in chapter-actions.ts, under the same ID. */
export interface ChapterText extends Pick<TourChapter, 'title' | 'idea' | 'doing' | 'question' | 'answer'> {
  readonly id: ChapterId;
  /** The possible answers to the question. */
  readonly choices: readonly [string, string, string];
  /** The zero-based index of the correct choice. */
  readonly right: 0 | 1 | 2;
}

export const CHAPTER_IDS = [
  'reads-and-writes',
  'refused-write',
  'add-replica',
  'viral-post',
  'lag',
  'stale-read',
  'failover',
  'async-loss',
  'return',
  'kill-two',
  'names',
] as const;

export type ChapterId = (typeof CHAPTER_IDS)[number];

/** The chapters in the order in which they are played. */
export const CHAPTER_TEXTS: readonly ChapterText[] = [
  {
    id: 'reads-and-writes',
    title: 'Where writes and reads go',
    idea: 'One server, the primary, runs every write. It streams its write-ahead log (WAL) to the replicas, which replay it and so have the same data. A read changes nothing, so any replica that is up to date can answer it.',
    doing: 'A small blog sends about 100 reads for every write. The tour counts which servers answer them.',
    question: 'An author publishes a post, and a thousand people read it. Which servers can do the work?',
    choices: [
      'Any server can store the post, and any server can answer the readers.',
      'Only the primary can store the post, and the replicas can answer the readers.',
      'Only the replicas can store the post, and the primary answers the readers.',
    ],
    right: 1,
    answer:
      'All writes run on the primary, and reads can be spread over the replicas. A blog has far more reads than writes, so most of its load can be spread.',
  },
  {
    id: 'refused-write',
    title: 'A replica is read-only',
    idea: 'If two servers accepted writes, their data would diverge. A replica is therefore a read-only hot standby. The router parses each statement and sends it to a server that can run it, so the application needs only one address.',
    doing: 'The same INSERT is sent directly to a replica, and then through the router.',
    question: 'An application connects to the primary or one of two replicas at random. What happens to its writes?',
    choices: [
      'About two thirds of them fail.',
      'All succeed, because the replicas forward them.',
      'All succeed, but each is stored on only one server.',
    ],
    right: 0,
    answer:
      'A replica rejects a write with SQLSTATE 25006 (read_only_sql_transaction). The router sends every write to the current primary.',
  },
  {
    id: 'add-replica',
    title: 'Adding a replica',
    idea: 'A new replica starts from a base backup of the running primary, and then streams its WAL. It can answer reads, but it also has to replay every write, like all other replicas.',
    doing:
      'Write throughput is measured in ten alternating rounds, with and without one more replica. That copies the database three times. The last replica stays until you remove it.',
    question: 'The blog gets twice the traffic. Which work can one more replica take over?',
    choices: [
      'Part of the reads and part of the writes.',
      'Part of the writes.',
      'Part of the reads. Every write still runs on the primary.',
    ],
    right: 2,
    answer:
      'Each replica replays all writes, and takes none of them off the primary. More write capacity needs a larger primary, or splitting the data across clusters.',
  },
  {
    id: 'viral-post',
    title: 'A post goes viral',
    idea: 'With about 100 reads for every write, reads usually overload a single server first. Replicas take those reads off the primary. To size a cluster, divide the peak read rate by what one server can answer, and add one replica in case a server fails.',
    doing:
      'The experiment for this chapter is in the lab of the example blog, which has a cluster and readers of its own.',
    question:
      'One machine can answer 5,000 reads a second. A viral post brings 15,000 reads and 150 writes a second. What do you run?',
    choices: [
      'One primary and four replicas, each on its own machine.',
      'Three primaries, so that the writes are spread too.',
      'One primary and four replicas, all on one such machine.',
    ],
    right: 0,
    answer:
      'Three replicas carry the reads, and the fourth covers a failure. One primary can handle 150 writes a second. Replicas on one machine share its CPU, so together they cannot exceed its limit.',
  },
  {
    id: 'lag',
    title: 'Replication lag',
    idea: 'WAL is sent, written, flushed to disk and replayed, in that order. A replica shows only what it has replayed. Its distance from the primary, in bytes or in time, is its replication lag. A position in the WAL is an LSN, such as 0/24000E8.',
    doing: `One replica replays each commit ${LAG_CHAPTER_DELAY_MS / 1000} s late (recovery_min_apply_delay) while rows are inserted. Then the delay is removed.`,
    question:
      'A replica has flushed a commit to disk, but has not replayed it. Does the commit survive the loss of the primary?',
    choices: [
      'Yes, but a read on that replica does not see it yet.',
      'No, it is lost if the primary fails now.',
      'Yes, and a read on that replica sees it.',
    ],
    right: 0,
    answer:
      'A commit is durable on a replica once it is flushed, and a synchronous commit waits for that. It becomes visible there only when it is replayed.',
  },
  {
    id: 'stale-read',
    title: 'Stale reads',
    idea: 'An author saves a post, reloads the page, and sees the old text, because the read went to a replica with lag. The consistency level eventual allows that. At strong, the default, a replica answers only if it has replayed every commit that was acknowledged before the read.',
    doing:
      'Replay is paused on one replica. The title of a post is changed, and read at both levels. Then replay resumes.',
    question: 'An author publishes a post, reloads the page, and does not see it. What is the likely cause?',
    choices: [
      'The post was lost.',
      'A replica answered that had not replayed the post yet.',
      'The primary was too busy to save it.',
    ],
    right: 1,
    answer:
      'The post is committed, but that replica was behind. At strong, the router uses a replica that is up to date, waits briefly for one, or uses the primary.',
  },
  {
    id: 'failover',
    title: 'The primary fails',
    idea: 'A failover has four phases: the detection of the failure, the election of the replica with the most WAL, its promotion, and the catch-up of the synchronous standbys. Meanwhile writes wait, reads go on, and client connections stay open. Reads pause only from the election until the catch-up.',
    doing: 'The primary is killed with SIGKILL while one client inserts rows as fast as it can, and another reads.',
    question: 'Which address does the application use after a failover?',
    choices: ['The address of the new primary.', 'The same as before: the router’s.', 'The address of any replica.'],
    right: 1,
    answer:
      'The router sends writes to the new primary, so a client usually notices only a pause. It still has to handle errors: if the router cannot continue a transaction, it reports a rollback or an unknown outcome.',
  },
  {
    id: 'async-loss',
    title: 'Asynchronous replication can lose commits',
    idea: 'By default, a commit is acknowledged only when a synchronous standby has flushed it. An asynchronous commit does not wait for that, and reaches the replicas a moment later. If the primary fails in between, no other server has the commit.',
    doing:
      'Two clients insert rows, one of them with synchronous_commit = local. The primary stops sending WAL, as if its network had failed, and is then killed.',
    question: 'Replication is asynchronous, and the primary fails. What can happen?',
    choices: [
      'Nothing is lost, because a replica is a full copy.',
      'The new primary has half of a transaction.',
      'The last commits are missing, although they were acknowledged.',
    ],
    right: 2,
    answer:
      'A replica has only the WAL that reached it. That is why commits wait for a synchronous standby by default (durability quorum). Durability async saves that wait, and risks the last commits.',
  },
  {
    id: 'return',
    title: 'The old primary rejoins',
    idea: 'The old primary may have WAL that the new one never received, so it cannot simply continue. It rejoins as a replica on the new timeline. If its WAL has diverged, that WAL is saved, and the server is rewound or copied again.',
    doing: 'The tour reads from the event log how the last replaced primary rejoined.',
    question: 'What if the old primary came back and still acted as a primary?',
    choices: [
      'Its synchronous commits would never be acknowledged.',
      'Both primaries would acknowledge commits until somebody notices.',
      'It would take over again.',
    ],
    right: 0,
    answer:
      'Its former synchronous standbys no longer stream from it, so a synchronous commit there waits forever. The router does not use it either.',
  },
  {
    id: 'kill-two',
    title: 'Two servers fail at once',
    idea: 'By default, a commit waits for any one synchronous standby. If the primary and a standby fail together, those two may be the only servers with the last commits. A safe failover then needs one of them back.',
    doing:
      'The primary and one replica are killed at the same moment, while a client inserts rows. Understudy restarts both.',
    question: 'Suppose that both were lost for good. Is a surviving replica promoted automatically?',
    choices: [
      'Yes, any replica is as good as another.',
      'No, because a commit may have waited only for the lost standby.',
      'Yes, if its lag was small.',
    ],
    right: 1,
    answer:
      'Understudy waits until one of the two is back, or until an operator accepts the possible loss with `understudy failover --accept-data-loss`.',
  },
  {
    id: 'names',
    title: 'Names for the two roles',
    idea: 'PostgreSQL’s documentation says primary and standby. Other texts say leader and follower, or master and slave. They all mean one server that accepts writes, and others that replay them. Understudy says primary and replica.',
    doing: 'Each server is asked for pg_is_in_recovery(), which is true on a standby.',
    question: 'Is the primary a special server?',
    choices: [
      'Yes, it has the original data.',
      'Yes, it is the first server of the cluster.',
      'No, a replica that has all commits can be promoted.',
    ],
    right: 2,
    answer: 'Primary is a role. A failover or a planned switchover gives it to another server.',
  },
];
