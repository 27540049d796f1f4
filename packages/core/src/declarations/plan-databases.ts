// Plans the databases: their creation, owners, settings and extensions.

import { ROUTER_ROLE } from '../cluster/managed-roles.ts';
import { type ItemKey, PENDING, type PlanBuilder } from './plan-builder.ts';
import { planPrivileges } from './plan-privileges.ts';
import { planSettings } from './plan-settings.ts';
import { quoteIdentifier, showName } from './sql-text.ts';
import type { DatabaseContents, DatabaseDeclaration, Step } from './types.ts';

/** Before this version, every role may create objects in the schema `public`, which the superuser owns. */
const FIRST_MAJOR_WITH_PRIVATE_SCHEMA = 15;

export function planDatabase(plan: PlanBuilder, name: string, declared: DatabaseDeclaration): void {
  const { catalog, superuserRole } = plan.inputs;
  const [quoted, shown, path] = [quoteIdentifier(name), showName(name), ['databases', name]];
  const database = catalog.databases.get(name);
  const key: ItemKey = ['database', name];
  const needs = declared.owner === undefined ? [] : [[declared.owner, [...path, 'owner']] as const];
  let owner = database?.owner ?? declared.owner ?? superuserRole;
  let contents = database?.contents ?? null;

  if (declared.isPartial) {
    if (database === undefined) plan.notes.push(`The database ${shown} does not exist.`);
  } else if (database === undefined || (!database.allowsConnections && plan.getApplied(key) === PENDING)) {
    // The database admits nobody until it is closed to other roles. The router may be connected to template1.
    const create = `CREATE DATABASE ${quoted} TEMPLATE template0 OWNER ${quoteIdentifier(owner)} ALLOW_CONNECTIONS false`;
    const open = `REVOKE ALL ON DATABASE ${quoted} FROM PUBLIC; GRANT CONNECT ON DATABASE ${quoted} TO ${ROUTER_ROLE};
      ALTER DATABASE ${quoted} ALLOW_CONNECTIONS true`;
    const text = `create the database ${shown}, owned by ${showName(owner)}`;
    const steps: Step[] = [{ text, path, action: { kind: 'cluster', statements: database ? [open] : [create, open] } }];
    if (catalog.major < FIRST_MAJOR_WITH_PRIVATE_SCHEMA) {
      const sql = 'ALTER SCHEMA public OWNER TO pg_database_owner; REVOKE CREATE ON SCHEMA public FROM PUBLIC';
      steps.push({
        text: `give the schema public of ${shown} to its owner`,
        path,
        action: { kind: 'database', database: name, sql },
      });
    }
    // After a mistake nothing runs, but the database's other keys are still checked.
    const isCreated = plan.declare({ key, needs }, steps) || plan.problems.length > 0;
    plan.recordMissing(['database', name], isCreated);
    if (isCreated) contents = describeNewDatabase(name, owner);
  } else plan.declare({ key }, []);

  if (declared.owner !== undefined) {
    const [role, shownRole] = [quoteIdentifier(declared.owner), showName(declared.owner)];
    const toSteps = (isNeeded: boolean, text: string, sql: string): Step[] =>
      isNeeded ? [{ text, path: [...path, 'owner'], action: { kind: 'cluster', statements: [sql] } }] : [];
    const steps = [
      ...toSteps(
        owner !== declared.owner,
        `make ${shownRole} the owner of ${shown}`,
        `ALTER DATABASE ${quoted} OWNER TO ${role}`,
      ),
      ...toSteps(
        database?.admitsOwner === false,
        `let ${shownRole} connect to ${shown}`,
        `GRANT CONNECT ON DATABASE ${quoted} TO ${role}`,
      ),
    ];
    if (plan.declare({ key: [...key, 'owner'], value: declared.owner, needs }, steps)) owner = declared.owner;
  }
  if (contents === null) plan.recordMissing(['database', name], false);
  if (contents === null && database !== undefined) {
    const message = 'allows no connections (ALLOW_CONNECTIONS), so it cannot be checked';
    if (plan.inputs.start === null) plan.problems.push({ path, message });
    else plan.notes.push(`The database ${shown} ${message}.`);
  }
  for (const extension of new Set(declared.extensions)) {
    const step: Step = {
      text: `add the extension ${extension} to ${shown}`,
      path: [...path, 'extensions', declared.extensions!.indexOf(extension)],
      action: { kind: 'extension', database: name, name: extension },
    };
    plan.declare(
      { key: [...key, 'extension', extension] },
      contents?.extensions.includes(extension) === false ? [step] : [],
    );
  }
  if (declared.isPartial) return;
  planSettings(plan, ['database', name], declared.settings ?? {}, database?.settings ?? {});
  planPrivileges(plan, name, declared, owner, contents?.objects ?? []);
  // An extension is never dropped, and a database always has an owner.
  for (const each of plan.listUndeclared(['database', name]))
    if (['extension', 'owner'].includes(each[2]!)) plan.retire(each, []);
}

function describeNewDatabase(name: string, owner: string): DatabaseContents {
  const common = { isOfExtension: false, grants: [] };
  return {
    extensions: ['plpgsql'],
    objects: [
      { ...common, kind: 'DATABASE', owner, names: [quoteIdentifier(name)] },
      { ...common, kind: 'SCHEMA', owner: 'pg_database_owner', names: ['public'] },
    ],
  };
}
