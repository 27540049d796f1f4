// The texts and quiz questions of the guided tour.

/** The text of one chapter. The chapter's action is in chapter-actions.ts, under the same ID. */
export interface ChapterText {
  readonly id: ChapterId;
  readonly title: string;
  /** The concept that the chapter teaches. */
  readonly idea: string;
  /** Describes what the chapter does to the cluster. */
  readonly doing: string;
  readonly question: string;
  /** The possible answers to the question. */
  readonly choices: readonly [string, string, string];
  /** The zero-based index of the correct choice. */
  readonly right: 0 | 1 | 2;
  /** The explanation of the correct choice. */
  readonly answer: string;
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
    idea: 'One server, the primary, takes every write. It sends a log of all its changes (the WAL) to the replicas. They replay it, and so have the same data. A read changes nothing, so any server that is fresh enough can answer it.',
    doing:
      'Nothing is changed. A small blog has readers and one writer, and the tour counts which server answers them.',
    question: 'An author publishes a post, and a thousand people read it. Which servers do the work?',
    choices: [
      'Any server takes the post, and any server answers the readers.',
      'The primary takes the post, and the replicas answer the readers.',
      'The replicas take the post, and the primary answers the readers.',
    ],
    right: 1,
    answer:
      'All writes go to the primary, and the reads are spread over the replicas. A blog has many more reads than writes, so most of the work can be shared.',
  },
  {
    id: 'refused-write',
    title: 'A replica refuses to write',
    idea: 'If two servers took writes, their data would drift apart, and nobody could say which is right. So a replica refuses them. The router knows what a statement does and sends it to the right server. The application needs only one address.',
    doing: 'The same INSERT is sent to a replica directly, and then through the router.',
    question: 'An application has a list of all servers and picks one at random. What happens to its writes?',
    choices: [
      'Most of them fail.',
      'All of them work: the replicas pass them on.',
      'They are written, but only on one server.',
    ],
    right: 0,
    answer:
      'A replica refuses a write with SQLSTATE 25006. Through the router all writes arrive, because it sends them to whoever is the primary at that moment.',
  },
  {
    id: 'add-replica',
    title: 'One more replica',
    idea: 'A new replica starts as a copy of the primary, made while the primary works, and then follows it. From then on it takes its share of the reads. But it has to replay every write, like all the others.',
    doing:
      'Writes a second are measured, a replica is added (`understudy replica add`), and they are measured again. The replica stays until you remove it.',
    question: 'The blog gets twice the traffic. What does one more replica improve?',
    choices: [
      'Reads and writes: both are spread over more servers.',
      'Writes: the primary has more help.',
      'Reads: more servers answer them. Writes get no faster.',
    ],
    right: 2,
    answer:
      'Each replica replays all writes, so one more does not take any of them off the primary. For more writes you need a bigger primary, or have to split the data.',
  },
  {
    id: 'viral-post',
    title: 'A post goes viral',
    idea: 'A blog has about 100 reads for every write, so reads overload a single server first. Replicas take those reads off the primary. To size a cluster, divide the peak reads by what one server can answer, and add one replica in case a server fails.',
    doing:
      'A crowd reads one post. Reads a second are measured twice: with the primary answering all of them, and with the replicas sharing them.',
    question:
      'Say one server can answer 5,000 reads a second. A viral post brings 15,000 reads and 150 writes a second. What do you run?',
    choices: [
      'One primary and four replicas, each on its own machine.',
      'Three primaries, so that the writes are shared too.',
      'One primary and four replicas, all on the same machine.',
    ],
    right: 0,
    answer:
      'Three replicas carry the reads, and the fourth covers a failure. One primary easily takes 150 writes a second. Replicas on the same machine add no capacity, because they share its CPU.',
  },
  {
    id: 'lag',
    title: 'Replication takes time',
    idea: 'The WAL is sent, received, flushed to disk and replayed, one after the other. A replica that is behind answers with the past. How far it is behind, in bytes and in milliseconds, is its lag. A position in the WAL is written like 0/24000E8.',
    doing:
      'One replica is told to replay every commit 4 s late (recovery_min_apply_delay). Data is written, and the delay is taken away again.',
    question: 'The delayed replica has received all of the WAL, but not replayed it. Are the new commits safe on it?',
    choices: [
      'Yes, but a read there does not show them yet.',
      'No: they are lost if the primary dies now.',
      'Yes, and a read there shows them.',
    ],
    right: 0,
    answer:
      'They are on its disk, and that is what the primary waits for. They become visible when they are replayed. Safe and visible are two things.',
  },
  {
    id: 'stale-read',
    title: 'A stale read, and how it is prevented',
    idea: 'An author saves a post, reloads the page, and sees the old text: the read went to a replica that was behind. With the consistency level eventual this can happen. With strong, the default, a replica may answer only once it has replayed the last acknowledged write.',
    doing:
      'One replica is delayed again, a post is changed, and it is read at both levels. Then the delay is taken away.',
    question: 'An author publishes a post, reloads the page, and does not see it. What has happened?',
    choices: [
      'The post was lost.',
      'A replica answered that had not replayed the post yet.',
      'The primary was too busy to save it.',
    ],
    right: 1,
    answer:
      'The post is safe, but the read was too early for that replica. With strong, such a read waits a moment or goes to the primary. All other reads stay on the replicas.',
  },
  {
    id: 'failover',
    title: 'The primary dies',
    idea: 'The other members notice, agree on a new term, and promise to take nothing more from the old primary. The replica with the newest data is promoted. Meanwhile the router holds statements, and connections stay open.',
    doing: 'The primary is killed (SIGKILL) while a client writes as fast as it can.',
    question: 'What does the application have to do after a failover?',
    choices: ['Connect to the address of the new primary.', 'Nothing: the same connection keeps working.', 'Restart.'],
    right: 1,
    answer:
      'The router sends the next statement to the new primary. The client notices a pause. With the default settings, no acknowledged write is lost.',
  },
  {
    id: 'async-loss',
    title: 'The new primary may lack the last writes',
    idea: 'By default, a commit is acknowledged when a replica has it on disk. With asynchronous replication it is acknowledged at once, which is faster, and the replicas get it a moment later. If the primary dies in that moment, nobody else has the commit.',
    doing:
      'Two clients write. The commits of one wait for a replica, those of the other do not. The primary stops sending WAL, as if its network had failed, and is killed a moment later.',
    question: 'Replication is asynchronous, and the primary dies. What can happen?',
    choices: [
      'Nothing is lost: a replica is a full copy.',
      'The replicas refuse to take over.',
      'The last writes are missing, although they were acknowledged.',
    ],
    right: 2,
    answer:
      'A replica has only what has reached it. So the default is to wait for one (durability quorum). With durability async you choose speed, and accept the loss of the last moment.',
  },
  {
    id: 'return',
    title: 'The old primary comes back',
    idea: 'The old primary may have WAL that nobody else has. So it must not simply go on. It joins the new term as a replica. What differs is saved in a separate directory, and its data is rewound or copied again.',
    doing: 'Nothing is done to it. The tour watches until it follows the new primary.',
    question: 'What if it came back and still believed that it was the primary?',
    choices: [
      'Its commits would never be acknowledged.',
      'There would be two primaries until somebody notices.',
      'It would take over again.',
    ],
    right: 0,
    answer:
      'Its replicas have promised a newer term and no longer answer it, so it would wait for acknowledgements that never come.',
  },
  {
    id: 'kill-two',
    title: 'Two servers die at once',
    idea: 'A copy protects a commit only if it was made before the commit was acknowledged. Ten replicas that lag lose the same last second as one. What counts is whose acknowledgement a commit waits for, and that the new primary has it.',
    doing:
      'The primary and one of its replicas are killed at the same moment, while a client writes. Understudy starts them again, so one of them may be elected.',
    question: 'Suppose that both had been lost for good. May a surviving replica become the primary by itself?',
    choices: [
      'Yes: any replica is as good as another.',
      'No: a commit may have waited only for the replica that was lost.',
      'Yes, if it is fast enough.',
    ],
    right: 1,
    answer:
      'Understudy waits until one of the others is back, or until a person accepts the loss (`understudy failover --accept-data-loss`).',
  },
  {
    id: 'names',
    title: 'Names',
    idea: 'The two roles have had many names: master and slave, leader and follower, primary and standby, primary and replica. They mean the same. One takes the writes, the others copy it. Here they are called primary and replica.',
    doing: 'Each server is asked, in PostgreSQL’s own words, what it is.',
    question: 'Is the primary a special machine?',
    choices: [
      'Yes: it has the original data.',
      'Yes: it is the first server of the cluster.',
      'No: any member that has the data can be the primary.',
    ],
    right: 2,
    answer: 'Primary is a role that a member has for a term. A change of the primary is an ordinary event.',
  },
];
