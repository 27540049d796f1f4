import { relationOwner } from './builtins.ts';
import { HARMLESS, type Outcome } from './evidence/closure.ts';
import { type Leftover, worse } from './leftover.ts';
import type { DatabaseFacts } from './functions.ts';
import type { Findings, RelationName } from './inspect.ts';
import type { Reason, ReasonCode } from './reasons.ts';

/** What the relations, operators and types of a statement lead to, beside the functions that it calls. */
export interface Reached {
  /** Why no replica may answer; null: nothing that is named is in the way. */
  readonly reason: Reason | null;
  readonly unknownRelations: readonly string[];
  readonly leaves: Leftover;
  /** The answer depends on the time. */
  readonly asksTime: boolean;
}

/** Follows what a statement names, but for its functions, through the definitions of the database. */
export function reach(findings: Findings, facts: DatabaseFacts): Reached {
  const unknownRelations: string[] = [];
  let because: Reason | null = null;
  let ofPrimary: Reason | null = null;
  let leaves: Leftover = 'nothing';
  let asksTime = false;
  const lead = (code: ReasonCode, outcome: Outcome): void => {
    asksTime ||= outcome.asksTime === true;
    leaves = worse(leaves, outcome.leaves);
    if (outcome.harm === null) return;
    // The reason also tells whether the statement may write: what only needs the primary comes last.
    if (code === 'relation-of-primary') ofPrimary ??= { code, detail: outcome.harm };
    else because ??= { code, detail: outcome.harm };
  };
  for (const relation of findings.relations) {
    const known = facts.relation(relation.schema, relation.name);
    const isOwned = relationOwner(relation.schema, relation.name) !== null;
    if (known !== null) lead(known.ofPrimary || isOwned ? 'relation-of-primary' : 'relation-leads', known);
    else if (relation.schema !== null || !findings.withQueries.has(relation.name)) unknownRelations.push(nameOf(relation));
  }
  for (const name of findings.operators) lead('operator-leads', facts.operator(name));
  for (const name of findings.types) lead('type-leads', facts.type(name));
  for (const name of findings.fields) lead('function-leads', facts.field(name));
  for (const name of findings.parts) lead('function-leads', facts.function({ schema: null, name }) ?? HARMLESS);
  lead('cast-leads', facts.everywhere);
  leaves = worse(leaves, leftByWriting(findings.written, facts));
  const [first] = unknownRelations;
  if (first !== undefined)
    return { reason: because ?? { code: 'relation-unknown', detail: first }, unknownRelations, leaves: worse(leaves, 'state'), asksTime };
  return { reason: because ?? ofPrimary, unknownRelations, leaves, asksTime };
}

/** What triggers, defaults and checks of the relations may leave in the session. */
export function leftByWriting(relations: readonly RelationName[], facts: DatabaseFacts): Leftover {
  let leaves: Leftover = 'nothing';
  for (const { schema, name } of relations) {
    // A rule of PostgreSQL's own makes a SET of an UPDATE of it.
    const known = name === 'pg_settings' ? null : facts.relation(schema, name);
    leaves = worse(leaves, known?.leavesWhenWritten ?? 'state');
  }
  return leaves;
}

const nameOf = ({ schema, name }: RelationName): string => (schema === null ? name : `${schema}.${name}`);
