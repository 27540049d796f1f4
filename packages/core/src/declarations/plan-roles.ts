// Plans the roles: their existence, attributes, passwords and memberships, and the removal of absent ones.

import { type ItemKey, PENDING, type PlanBuilder } from './plan-builder.ts';
import { planSettings } from './plan-settings.ts';
import { quoteIdentifier, quoteLiteral, showName } from './sql-text.ts';
import { type CatalogRole, ROLE_ATTRIBUTES, type RoleAttribute, type RoleDeclaration, type Step } from './types.ts';

const NEW_ROLE: CatalogRole = {
  login: false,
  inherit: true,
  superuser: false,
  createDatabase: false,
  createRole: false,
  replication: false,
  bypassRls: false,
  isExpired: false,
  connectionLimit: -1,
  verifier: null,
  settings: {},
  memberOf: [],
  dependencies: [],
};

export const toPasswordKey = (role: string): ItemKey => ['role', role, 'password'];

const roleStep = (role: string, text: string, sql: string, ...path: (string | number)[]): Step => ({
  text,
  path: ['roles', role, ...path],
  action: { kind: 'role', sql },
});

const alterRole = (role: string, text: string, clause: string, key: string): Step =>
  roleStep(role, text, `ALTER ROLE ${quoteIdentifier(role)} ${clause}`, key);

/** All roles are created before any membership is granted, and memberships are revoked first, so none forms a loop. */
export function planRoles(plan: PlanBuilder): void {
  const { declarations, catalog, superuserRole } = plan.inputs;
  const present = new Map<string, RoleDeclaration>();
  for (const [name, declared] of declarations.roles)
    if (name === superuserRole)
      plan.problems.push({ path: ['roles', name], message: "is the cluster's superuser, which Understudy manages" });
    else if (declared.absent) planAbsence(plan, name);
    else {
      planRole(plan, name, declared, catalog.roles.get(name) ?? planCreation(plan, name, declared));
      present.set(name, declared);
    }
  for (const name of plan.listAppliedNames('role')) planRevocations(plan, name, present.get(name)?.memberOf ?? []);
  for (const [name, declared] of present) planMemberships(plan, name, declared);
}

/** Returns the role as its creation leaves it. */
function planCreation(plan: PlanBuilder, name: string, { login = true, isPartial }: RoleDeclaration): CatalogRole {
  const sql = `CREATE ROLE ${quoteIdentifier(name)} ${login ? 'LOGIN' : 'NOLOGIN'}`;
  const isCreated =
    !isPartial &&
    plan.declare({ key: ['role', name], value: 'present' }, [roleStep(name, `create the role ${showName(name)}`, sql)]);
  if (isPartial) plan.notes.push(`The role ${showName(name)} does not exist.`);
  if (isCreated) plan.existingRoles.add(name);
  plan.recordMissing(['role', name], isCreated);
  return { ...NEW_ROLE, login };
}

function planRole(plan: PlanBuilder, name: string, declared: RoleDeclaration, role: CatalogRole): void {
  const shown = showName(name);
  const { login = true, isPartial } = declared;
  const exists = !isPartial && plan.inputs.catalog.roles.has(name);
  const wasRemoved = ['absent', PENDING].includes(plan.getApplied(['role', name])!);
  if (exists && !plan.declare({ key: ['role', name], value: 'present' }, []) && wasRemoved) {
    plan.notes.push(`The role ${shown} was declared as absent later.`);
    plan.recordMissing(['role', name], false);
  }
  const password = plan.inputs.passwords.get(name);
  if (password !== undefined) {
    const { verifier, matching } = password;
    const step = alterRole(name, `set the password of ${shown}`, `PASSWORD ${quoteLiteral(verifier)}`, 'password');
    plan.declare(
      { key: toPasswordKey(name), value: verifier, equivalents: matching },
      role.verifier === verifier ? [] : [step],
    );
  }
  if (isPartial) return;
  const loginStep = alterRole(
    name,
    login ? `let ${shown} log in` : `keep ${shown} from logging in`,
    login ? 'LOGIN' : 'NOLOGIN',
    'login',
  );
  plan.declare({ key: ['role', name, 'login'], value: String(login) }, role.login === login ? [] : [loginStep]);
  if (login && role.isExpired) plan.notes.push(`The password of ${shown} has expired (VALID UNTIL).`);
  planAttributes(plan, name, declared, role);
}

/** Also takes back the items of the role that are no longer declared, except its memberships. */
function planAttributes(plan: PlanBuilder, name: string, declared: RoleDeclaration, role: CatalogRole): void {
  const shown = showName(name);
  const undeclared = new Set(plan.listUndeclared(['role', name]).map(([, , item]) => item));
  // Without its key, a password stays: the role may still need it, and the file may just lack access to the secret.
  for (const item of ['password', 'login']) if (undeclared.has(item)) plan.retire(['role', name, item], []);
  for (const key of ['connectionLimit', ...(Object.keys(ROLE_ATTRIBUTES) as RoleAttribute[])] as const) {
    const value = declared[key] ?? NEW_ROLE[key];
    const clause =
      key === 'connectionLimit' ? `CONNECTION LIMIT ${value}` : `${value ? '' : 'NO'}${ROLE_ATTRIBUTES[key]}`;
    const steps = role[key] === value ? [] : [alterRole(name, `set ${key} of ${shown} to ${value}`, clause, key)];
    if (declared[key] !== undefined) plan.declare({ key: ['role', name, key], value: String(value) }, steps);
    else if (undeclared.has(key)) plan.retire(['role', name, key], steps);
    else if (steps.length > 0) plan.notes.push(`The role ${shown} has ${key}: ${role[key]}, which is not declared.`);
  }
  planSettings(plan, ['role', name], declared.settings ?? {}, role.settings);
}

/** A membership concerns two roles, and a file that names neither says nothing about it. */
function planRevocations(plan: PlanBuilder, name: string, declaredGroups: readonly string[]): void {
  const { declarations, catalog } = plan.inputs;
  const isNamed = (role: string): boolean => declarations.roles.has(role) && !declarations.roles.get(role)!.isPartial;
  for (const key of plan.listUndeclared(['role', name])) {
    const [, , item, group = ''] = key;
    if (item !== 'memberOf' || declaredGroups.includes(group) || !(isNamed(name) || isNamed(group))) continue;
    const isMember = catalog.roles.get(name)?.memberOf.some(each => each.role === group && each.isRevocable);
    const sql = `REVOKE ${quoteIdentifier(group)} FROM ${quoteIdentifier(name)}`;
    plan.retire(
      key,
      isMember ? [roleStep(name, `remove ${showName(name)} from ${showName(group)}`, sql, 'memberOf')] : [],
    );
  }
}

function planMemberships(
  plan: PlanBuilder,
  name: string,
  { memberOf = [], inherit = true, isPartial }: RoleDeclaration,
): void {
  if (isPartial) return;
  const present = plan.inputs.catalog.roles.get(name)?.memberOf ?? [];
  for (const group of new Set(memberOf)) {
    const sql = `GRANT ${quoteIdentifier(group)} TO ${quoteIdentifier(name)}`;
    const step = roleStep(
      name,
      `add ${showName(name)} to ${showName(group)}`,
      sql,
      'memberOf',
      memberOf.indexOf(group),
    );
    // Another role's grant ends with that role's own membership.
    const own = present.find(({ role, isRevocable }) => role === group && isRevocable);
    plan.declare({ key: ['role', name, 'memberOf', group], needs: [[group, step.path]] }, own ? [] : [step]);
    if (own && inherit && !present.some(({ role, inherits }) => role === group && inherits))
      plan.notes.push(`The role ${showName(name)} has the privileges of ${showName(group)} only after SET ROLE.`);
  }
  const isApplied = (group: string): boolean => plan.getApplied(['role', name, 'memberOf', group]) !== undefined;
  const others = new Set(
    present.flatMap(({ role, isRevocable }) =>
      memberOf.includes(role) || (isRevocable && isApplied(role)) ? [] : role,
    ),
  );
  if (others.size > 0)
    plan.notes.push(
      `The role ${showName(name)} has memberships that are not declared: ${[...others].map(showName).join(', ')}.`,
    );
}

/** Reports the members of declared roles that no file has made members. */
export function reportOtherMembers(plan: PlanBuilder): void {
  const { declarations, catalog } = plan.inputs;
  for (const [name, { memberOf }] of catalog.roles) {
    if (declarations.roles.has(name)) continue;
    const applied = new Set(plan.listUndeclared(['role', name]).map(([, , , group]) => group));
    for (const { role } of memberOf)
      if (declarations.roles.has(role) && !applied.has(role))
        plan.notes.push(`The role ${showName(name)} is a member of ${showName(role)}, which is not declared.`);
  }
}

function planAbsence(plan: PlanBuilder, name: string): void {
  const { catalog, rolesWithSessions } = plan.inputs;
  const role = catalog.roles.get(name);
  const [shown, path] = [showName(name), ['roles', name, 'absent']];
  const steps: Step[] = [];
  if (role !== undefined) {
    if (role.login || role.verifier !== null)
      steps.push(alterRole(name, `lock out ${shown}`, 'NOLOGIN PASSWORD NULL', 'absent'));
    if (role.login || rolesWithSessions.has(name))
      steps.push({ text: `end the sessions of ${shown}`, path, action: { kind: 'end-sessions', role: name } });
    const databases = [...new Set(role.dependencies.flatMap(({ database }) => database ?? []))];
    const reasons = role.dependencies.flatMap(({ database, isOwner, isGrantor }) => [
      ...(isOwner
        ? [database === null ? 'owns a database or tablespace' : `owns objects in ${showName(database)}`]
        : []),
      ...(isGrantor ? ['has granted memberships that would end with it'] : []),
    ]);
    if (reasons.length > 0) plan.notes.push(`The role ${shown} is not dropped, because it ${reasons.join(' and ')}.`);
    else steps.push({ text: `drop the role ${shown}`, path, action: { kind: 'drop-role', role: name, databases } });
  }
  plan.declare({ key: ['role', name], value: 'absent' }, steps);
  // A role that stays must not keep a right that a later declaration would not give it.
  planAttributes(plan, name, {}, role !== undefined && steps.at(-1)?.action.kind !== 'drop-role' ? role : NEW_ROLE);
}
