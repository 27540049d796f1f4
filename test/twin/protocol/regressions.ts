// Sequences that the router once answered wrongly, or not at all.

const run = (sql: string): string => `P '' ${sql} | B '' '' [] | E '' 0`;
const PREPARE = 'P a select i from fixed§ where i = $1 | D S a | H | wait';

export const REGRESSIONS: readonly string[] = [
  // asyncpg prepares without a Sync, and controls transactions with simple queries.
  `${PREPARE} | Q begin | wait`,
  `Q begin | wait | ${PREPARE} | Q rollback | wait`,
  `Q begin | wait | ${PREPARE} | Q commit | wait`,
  // After an error, a Query is skipped.
  `${run('select 1 / 0')} | Q select 1`,
  `${run('insert into missing values (1)')} | Q select 1`,
  `P '' selec | H | wait | Q insert into own§ values (1) | Q select 1`,
  'P a select 1 | Q insert into own§ values (1) | wait',
  // A server ignores a Sync during COPY.
  `${run('copy own§ from stdin')} | S | c | H | wait`,
  `${run('copy own§ from stdin')} | S | c | B b '' []`,
  'Q copy own§ from stdin | S | wait | c',
  // The router answers BEGIN itself.
  `${run('begin')} | D P ''`,
  `P '' begin | B b '' [] | E b 0 | B b '' []`,
  `P '' begin | B b '' [] | S | P '' begin | E b 0`,
  `P a begin | B '' a [] | E '' 0 | P '' selec | S | D S a`,
  // Work moves from a replica to the primary.
  `P '' table fixed§ | B '' '' [] | H | wait | E '' 1 | P a delete from own§`,
  `Q begin read only | P '' table fixed§ | B b '' [] | S | E unknown 1 | H`,
  'Q begin isolation level repeatable read read only | P b commit | P b commit | S | E unknown 1',
  `Q begin read only | P '' table fixed§ | B '' '' [] | S | Q select 1 | P a delete from own§ | E '' 0`,
  `Q begin read only | P a begin | Q select 1 | B '' a [] | S | E '' 0`,
  // The commit fails after a RESET, for which the router adds a statement.
  `${run('insert into own§ values (1), (1)')} | Q select 1; reset all`,
  // A Parse whose result is cached follows an error that has not arrived yet.
  `Q begin | Q delete from own§ | ${`${run('delete from own§')} | S | wait | `.repeat(6)}Q selec | P '' delete from own§ | S`,
  // A Query removes the unnamed statement whose Close was skipped.
  `P '' begin | B b '' ["2"] | C S '' | S | Q select 1 | D S ''`,
  // A named portal outlives its last row.
  `Q begin read only | P b select 1 | B a b [] | E a 0 | S | B '' b [] | H | P '' delete from own§ | B a '' []`,
  `Q begin read only | P '' select 1 | B a '' [] | E a 0 | S | P b table own§ | E a 2 | H | P '' delete from own§`,
  // A Describe whose result is recorded follows an error that has not arrived yet.
  "Q begin isolation level serializable | P b select 'now'::date | Q select 1 / (random() * 0) | D S b",
];
