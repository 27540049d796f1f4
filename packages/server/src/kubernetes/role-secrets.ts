// Decides what the Secrets Job keeps in the Secret of each declared role.

import type { DatabaseDeclaration } from '@understudy/core/declarations';
import { generatePassword } from '../cluster-dir/secrets.ts';

/** Every cluster has this database, and a role without one of its own can use it to monitor or to create others. */
const FALLBACK_DATABASE = 'postgres';

export type SecretData = Readonly<Record<string, string>>;
export type Login = Readonly<Record<'username' | 'database' | 'host' | 'port', string>>;

/** What the chart derives from its values `roles` and `databases`. */
export interface RolesRequest {
  /** The Secrets to keep, by role. */
  readonly logins: Readonly<Record<string, string>>;
  /** The Secrets that absent roles may have had, by role. */
  readonly absent: Readonly<Record<string, string>>;
  readonly memberOf: Readonly<Record<string, readonly string[]>>;
  readonly databases: Readonly<Record<string, Pick<DatabaseDeclaration, 'owner' | 'writers' | 'readers'>>>;
}

/** The Secrets of a namespace. */
export interface SecretStore {
  read(name: string): Promise<SecretData | undefined>;
  /** Sets the keys that `update` returns, and creates the Secret if it is missing. */
  update(name: string, update: (current: SecretData) => Promise<SecretData>): Promise<unknown>;
  delete(name: string): Promise<void>;
}

/**
 * Deletes the Secrets of absent roles, so that a role that returns gets a new password, and writes those of the others.
 * Returns why a Secret was left alone, or null.
 */
export async function ensureRoleSecrets(
  request: RolesRequest,
  { host, port }: Pick<Login, 'host' | 'port'>,
  ca: string,
  store: SecretStore,
): Promise<string | null> {
  // Roles such as a_b and a-b share a Secret's name, so `username` says whose it is.
  for (const [role, name] of Object.entries(request.absent))
    if ((await store.read(name))?.['username'] === role) await store.delete(name);
  const conflicts: string[] = [];
  const chooseDatabase = createDatabaseChooser(request);
  for (const [username, name] of Object.entries(request.logins))
    await store.update(name, async current => {
      if ((current['username'] ?? username) === username)
        return toLoginData(
          { username, database: chooseDatabase(username, current['database']), host, port },
          ca,
          current,
        );
      conflicts.push(`the Secret ${name} is that of the role ${current['username']}. Delete it, or rename ${username}`);
      return {};
    });
  return conflicts[0] ?? null;
}

/** Returns the data of a login's Secret, with its present password or else a new one. */
export function toLoginData(login: Login, ca: string, { password = generatePassword() }: SecretData): SecretData {
  // A member ignores a final line break, which a Secret from a file often has.
  const [user, secret, database] = [login.username, password.replace(/[\r\n]+$/, ''), login.database].map(
    encodeURIComponent,
  );
  const url = `postgresql://${user}:${secret}@${login.host}:${login.port}/${database}`;
  return { ...login, password, url, 'ca.crt': ca };
}

/**
 * Returns a function that gives the database for a role's URL: one that the role owns, or else writes, or else reads.
 * Among several it is the first by name, because Helm loses the order of the values. The role's groups count only if
 * the role has no database itself, the nearest group first. The Secret's present database stays while it is any of
 * those, because the application would otherwise write to another one after its next restart.
 */
function createDatabaseChooser({ memberOf, databases }: RolesRequest): (role: string, present?: string) => string {
  const direct = new Map<string, string[]>();
  for (const key of ['owner', 'writers', 'readers'] as const)
    for (const name of Object.keys(databases).sort())
      for (const role of [databases[name]![key] ?? []].flat()) direct.getOrInsert(role, []).push(name);
  const groups = new Map(Object.entries(memberOf));
  return (role, present) => {
    const reached = new Set([role]);
    for (const each of reached) for (const group of groups.get(each) ?? []) reached.add(group);
    const usable = [...reached].flatMap(each => direct.get(each) ?? []);
    return usable.find(name => name === present) ?? usable[0] ?? FALLBACK_DATABASE;
  };
}
