// Compares the declarations with the catalogs. docs/internals/declarations.md explains the rules.

import { PlanBuilder, toItemId } from './plan-builder.ts';
import { planDatabase } from './plan-databases.ts';
import { planRoles, reportOtherMembers, toPasswordKey } from './plan-roles.ts';
import { showName } from './sql-text.ts';
import type { Plan, PlanInputs } from './types.ts';

const MAX_NAMED = 10;

/** Returns the key of a role's password in `Items`. Its value is a SCRAM verifier. */
export const toPasswordItemId = (role: string): string => toItemId(toPasswordKey(role));

/** Returns the steps after which the cluster matches the declarations. Nothing may run if the plan has problems. */
export function planDeclarations(inputs: PlanInputs): Plan {
  const plan = new PlanBuilder(inputs);
  planRoles(plan);
  for (const [name, declared] of inputs.declarations.databases) planDatabase(plan, name, declared);
  reportOtherMembers(plan);
  // A start's file may be one of several, and would say this each time.
  if (inputs.start === null) reportUnnamed(plan);
  return plan.build();
}

/** Deleting a person's line is the obvious way to remove them, so the plan says that this is not enough. */
function reportUnnamed(plan: PlanBuilder): void {
  const { declarations, catalog } = plan.inputs;
  const names = plan
    .listAppliedNames('role')
    .filter(name => catalog.roles.get(name)?.login && !declarations.roles.has(name));
  const more = names.length > MAX_NAMED ? ` and ${names.length - MAX_NAMED} more` : '';
  if (names.length > 0)
    plan.notes.push(
      `These roles were declared earlier or elsewhere, and can still log in: ${names.slice(0, MAX_NAMED).map(showName).join(', ')}${more}. \`absent: true\` removes a role.`,
    );
}
