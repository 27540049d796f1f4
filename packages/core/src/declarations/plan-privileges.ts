// Plans the privileges of a database's readers and writers, on what its owner owns and on what it creates later.

import { OWN_ROLES } from '../cluster/managed-roles.ts';
import { pluralize } from '../cluster/wording/plural.ts';
import type { ItemKey, PlanBuilder } from './plan-builder.ts';
import { quoteIdentifier, showName } from './sql-text.ts';
import type { DatabaseDeclaration, FilePath, ObjectGroup, ObjectKind, Step } from './types.ts';

type Level = 'readers' | 'writers';

const FOR_TABLES = { readers: ['SELECT'], writers: ['SELECT', 'INSERT', 'UPDATE', 'DELETE'] };
const FOR_SEQUENCES = { readers: ['SELECT'], writers: ['SELECT', 'USAGE'] };
const FOR_SCHEMAS = { readers: ['USAGE'], writers: ['USAGE'] };

/** The default privileges come first, so that an object that is created meanwhile gets them too. */
const PRIVILEGES: Readonly<Record<ObjectKind, Readonly<Record<Level, readonly string[]>>>> = {
  'FUTURE SCHEMAS': FOR_SCHEMAS,
  'FUTURE TABLES': FOR_TABLES,
  'FUTURE SEQUENCES': FOR_SEQUENCES,
  DATABASE: { readers: ['CONNECT'], writers: ['CONNECT', 'TEMPORARY'] },
  SCHEMA: FOR_SCHEMAS,
  TABLE: FOR_TABLES,
  SEQUENCE: FOR_SEQUENCES,
  OTHER: { readers: [], writers: [] },
};
const KINDS = Object.keys(PRIVILEGES) as readonly ObjectKind[];
const isFuture = (kind: ObjectKind): boolean => kind.startsWith('FUTURE');

/** A role's access to the objects of one owner. */
interface Access {
  readonly level: Level;
  readonly role: string;
  readonly owner: string;
}

/** The database, and what pg_database_owner owns in it, belong to whichever role owns the database. */
const follows = (group: ObjectGroup): boolean => group.kind === 'DATABASE' || group.owner === 'pg_database_owner';

const listPrivileges = (group: ObjectGroup, access: Access | undefined): readonly string[] =>
  access !== undefined && access.role !== group.owner && (group.owner === access.owner || follows(group))
    ? PRIVILEGES[group.kind][access.level]
    : [];

/** A privilege that another role has passed on would vanish with that role's own, so it does not count. */
const has = (group: ObjectGroup, role: string, privilege: string): boolean =>
  group.grants.some(grant => grant.role === role && grant.privilege === privilege && grant.isByOwner);

/** `actualOwner` is the role that owns the database once the earlier steps have run. */
export function planPrivileges(
  plan: PlanBuilder,
  database: string,
  declared: DatabaseDeclaration,
  actualOwner: string,
  objects: readonly ObjectGroup[],
): void {
  const listApplied = (): readonly ItemKey[] =>
    plan.listUndeclared(['database', database]).filter(([, , item]) => item === 'readers' || item === 'writers');
  // To a start, an owner that was changed by hand is no new declaration.
  const intendedOwner = declared.owner ?? (plan.inputs.start ? listApplied()[0]?.[4] : undefined);
  const owner = intendedOwner !== undefined && plan.existingRoles.has(intendedOwner) ? intendedOwner : actualOwner;
  const groups = completeGroups(objects, owner, actualOwner);
  const toSteps = (text: string, path: FilePath, statements: readonly string[]): Step[] => {
    // A table that is not committed yet would get neither the grant nor the new default privileges.
    const afterMigrationsOf = statements.some(each => each.includes('DEFAULT PRIVILEGES GRANT')) ? owner : undefined;
    const action = { kind: 'database', database, sql: statements.join('; '), afterMigrationsOf } as const;
    return statements.length === 0 ? [] : [{ text, path, action }];
  };
  const describe = ({ level, role }: Access, verb: string, preposition: string): string =>
    `${verb} ${level === 'readers' ? 'reading' : 'writing'} in ${showName(database)} ${preposition} ${showName(role)}`;

  const wanted = new Map<string, Access>();
  for (const level of ['writers', 'readers'] as const)
    for (const [index, role] of (declared[level] ?? []).entries()) {
      if (wanted.has(role) || role === owner) continue;
      const [access, path] = [{ level, role, owner }, ['databases', database, level, index]];
      wanted.set(role, access);
      const statements = groups.flatMap(group => {
        const missing = listPrivileges(group, access).filter(each => !has(group, role, each));
        return group.isOfExtension ? [] : formatChange('GRANT', group, missing, role);
      });
      const key = ['database', database, level, role, intendedOwner ?? owner] as const;
      plan.declare({ key, needs: [[role, path]] }, toSteps(describe(access, 'grant', 'to'), path, statements));
    }

  const former: Access[] = [];
  for (const key of listApplied()) {
    const [, , level, role = '', formerOwner = ''] = key;
    const access: Access = { level: level as Level, role, owner: formerOwner };
    former.push(access);
    const statements = groups.flatMap(group => {
      const kept = listPrivileges(group, wanted.get(role));
      const surplus = listPrivileges(group, access).filter(each => has(group, role, each) && !kept.includes(each));
      return formatChange('REVOKE', group, surplus, role);
    });
    const scope = formerOwner === owner ? '' : `, for the objects of ${showName(formerOwner)}`;
    plan.retire(key, toSteps(describe(access, 'revoke', 'from') + scope, ['databases', database], statements));
  }
  plan.notes.push(...listOtherGrants(database, groups, owner, [...wanted.values(), ...former]));
  if (wanted.size > 0) plan.notes.push(...listOtherOwners(database, groups, owner));
}

/** Sorts the groups, and adds those for the default privileges that the owner has never changed. */
function completeGroups(objects: readonly ObjectGroup[], owner: string, actualOwner: string): readonly ObjectGroup[] {
  if (objects.length === 0) return [];
  const unchanged = KINDS.filter(
    kind => isFuture(kind) && !objects.some(each => each.kind === kind && each.owner === owner),
  );
  return [
    ...objects.map(group => (group.kind === 'DATABASE' ? { ...group, owner: actualOwner } : group)),
    ...unchanged.map(kind => ({ kind, owner, names: [], isOfExtension: false, grants: [] })),
  ].sort((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind));
}

/** The statement runs as the owner, because a name may mean another role's object by then. */
function formatChange(
  verb: 'GRANT' | 'REVOKE',
  group: ObjectGroup,
  privileges: readonly string[],
  role: string,
): string[] {
  if (privileges.length === 0) return [];
  const grantee = verb === 'GRANT' ? `TO ${quoteIdentifier(role)}` : `FROM ${quoteIdentifier(role)} CASCADE`;
  const statement = isFuture(group.kind)
    ? `ALTER DEFAULT PRIVILEGES ${verb} ${privileges} ON ${group.kind.split(' ')[1]} ${grantee}`
    : `${verb} ${privileges} ON ${group.kind} ${group.names} ${grantee}`;
  return [`SET LOCAL ROLE ${quoteIdentifier(group.owner)}; ${statement}`];
}

/** Returns one sentence for each role with privileges that `known` does not explain. */
function listOtherGrants(
  database: string,
  groups: readonly ObjectGroup[],
  owner: string,
  known: readonly Access[],
): string[] {
  const knownByRole = Map.groupBy(known, ({ role }) => role);
  const examples = new Map<string | null, string>();
  for (const group of groups)
    for (const { role, privilege, isByOwner } of group.isOfExtension ? [] : group.grants) {
      const isUsual =
        role === null
          ? privilege === 'USAGE' && group.names.includes('public')
          : role === owner || OWN_ROLES.includes(role);
      const isKnown =
        isByOwner && knownByRole.get(role!)?.some(each => listPrivileges(group, each).includes(privilege));
      const target = isFuture(group.kind)
        ? `the ${group.kind.toLowerCase()} of ${showName(group.owner)}`
        : showName(group.names[0]!);
      if (!isUsual && !isKnown) examples.getOrInsert(role, `${privilege} on ${target}`);
    }
  return [...examples].map(
    ([role, example]) =>
      `${role === null ? 'Every role' : `The role ${showName(role)}`} has privileges in ${showName(database)} that are not declared, such as ${example}.`,
  );
}

/** Returns one sentence for each other role's tables, and for its schemas that not every role may use. */
function listOtherOwners(database: string, groups: readonly ObjectGroup[], owner: string): string[] {
  const isOpen = ({ grants }: ObjectGroup): boolean =>
    grants.some(({ role, privilege }) => role === null && privilege === 'USAGE');
  const foreign = groups.filter(each => each.owner !== owner && !follows(each) && !each.isOfExtension);
  const closed = foreign.filter(each => each.kind === 'TABLE' || (each.kind === 'SCHEMA' && !isOpen(each)));
  return [...Map.groupBy(closed, each => `${each.kind} ${each.owner}`).values()].map(own => {
    const names = own.flatMap(each => each.names);
    const count = pluralize(names.length, own[0]!.kind.toLowerCase());
    return `The readers and writers of ${showName(database)} get nothing on ${count} of ${showName(own[0]!.owner)}, such as ${showName(names[0]!)}.`;
  });
}
