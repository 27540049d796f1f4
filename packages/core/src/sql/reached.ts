// Resolves the relations, operators and types that a statement refers to against the catalog facts, to find indirect reasons for the primary and indirect session side effects.

import { relationOwner } from './builtins.ts';
import { HARMLESS, type Outcome } from './evidence/closure.ts';
import { type Leftover, worse } from './leftover.ts';
import type { DatabaseFacts } from './functions.ts';
import type { Findings, RelationName } from './inspect.ts';
import type { Reason, ReasonCode } from './reasons.ts';

/** The combined effects of a statement's relations, operators and types, without those of its explicit function calls. */
export interface Reached {
  /** Why the statement needs the primary, or null if none of these objects requires it. */
  readonly reason: Reason | null;
  readonly unknownRelations: readonly string[];
  readonly leaves: Leftover;
  /** True if the result depends on the current time. */
  readonly asksTime: boolean;
}

/** Looks up everything that a statement refers to, except its explicit function calls, in the catalog facts. */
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
    // Callers also infer from the reason whether the statement may write, so a reason that only requires the primary has the lowest priority.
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

/** Returns the session side effects that writing to these relations may have through triggers, defaults and check constraints. */
export function leftByWriting(relations: readonly RelationName[], facts: DatabaseFacts): Leftover {
  let leaves: Leftover = 'nothing';
  for (const { schema, name } of relations) {
    // A built-in rule turns an UPDATE of pg_settings into a SET.
    const known = name === 'pg_settings' ? null : facts.relation(schema, name);
    leaves = worse(leaves, known?.leavesWhenWritten ?? 'state');
  }
  return leaves;
}

const nameOf = ({ schema, name }: RelationName): string => (schema === null ? name : `${schema}.${name}`);
