// Validates the keys `roles` and `databases` of a file, as far as that is possible without a server.

import * as z from 'zod';
import { MAX_NAME_BYTES } from '../cluster/access-rules.ts';
import { didYouMean } from '../cluster/did-you-mean.ts';
import { OWN_ROLES } from '../cluster/managed-roles.ts';
import { isWellFormedSetting, showName } from './sql-text.ts';
import type { DatabaseDeclaration, Declarations, FilePath, Problem, RoleDeclaration } from './types.ts';

export const MAX_DECLARED = { roles: 5000, databases: 1000 } as const;
const MAX_LIST_LENGTH = 1000;
const MAX_VALUE_LENGTH = 1000;

/** The replacement character stands for bytes that were not UTF-8. */
const text = (noun: string): z.ZodString =>
  z.string(`must be ${noun}`).refine(value => value.isWellFormed() && !/[\0\uFFFD]/.test(value), 'is not UTF-8 text');

const countUtf8Bytes = (value: string): number =>
  encodeURIComponent(value.toWellFormed()).replaceAll(/%../g, '.').length;

/** PostgreSQL would shorten a longer name. */
const name = text('a name')
  .min(1, 'must not be empty')
  .refine(value => countUtf8Bytes(value) <= MAX_NAME_BYTES, `is longer than ${MAX_NAME_BYTES} bytes`);
const role = name.refine(value => !OWN_ROLES.includes(value), 'is a role of Understudy itself');
const newRole = role.refine(value => !/^(pg_|public$|none$)/.test(value), 'is a name that PostgreSQL reserves');
const newDatabase = name.refine(value => !/^(understudy_|template[01]$)/.test(value), 'is a reserved name');

const listOf = <T>(element: z.ZodType<T>): z.ZodType<T[]> =>
  z.array(element, 'must be a list, such as [a, b]').max(MAX_LIST_LENGTH, `has more than ${MAX_LIST_LENGTH} entries`);

/** A file's values arrive as the text that was typed. */
const flag = z.union([z.boolean(), z.stringbool()], 'must be true or false');
const LIMIT_ERROR = 'must be a whole number, or -1 for no limit';
const limit = z.union(
  [
    z.int32(LIMIT_ERROR).min(-1, LIMIT_ERROR),
    z
      .string()
      .regex(/^(-1|\d{1,9})$/, LIMIT_ERROR)
      .transform(Number),
  ],
  LIMIT_ERROR,
);

const settings = z
  .record(
    z.string().regex(/^[a-z][\w$]{0,62}(\.[a-z_][\w$]{0,62})*$/i),
    z.union(
      [text('a value').max(MAX_VALUE_LENGTH, `is longer than ${MAX_VALUE_LENGTH} characters`), z.number(), z.boolean()],
      'must be one value, as in postgresql.conf',
    ),
    {
      error: ({ code }) =>
        code === 'invalid_key' ? 'is not the name of a setting' : 'must be a map of names to values',
    },
  )
  .transform((map, context) => {
    const values = new Map<string, string>();
    for (const [key, value] of Object.entries(map)) {
      const refuse = (message: string): void => context.addIssue({ code: 'custom', message, path: [key] });
      if (values.has(key.toLowerCase())) refuse('is given twice');
      if (!isWellFormedSetting(key.toLowerCase(), String(value))) refuse('has a quote that does not enclose a name');
      values.set(key.toLowerCase(), String(value));
    }
    return Object.fromEntries(values);
  });

const ROLE_KEYS = {
  login: flag.describe('Whether the role may log in. Default: true.'),
  passwordEnv: z
    .string('must be the name of an environment variable')
    .regex(/^[A-Za-z_]\w*$/, 'must be the name of an environment variable')
    .describe('Environment variable that holds the password.'),
  passwordFile: text('a path').min(1, 'must be a path').describe('File that holds the password.'),
  passwordSecret: z
    .string('must be the name of a Secret')
    .regex(/^[a-z0-9][a-z0-9.-]{0,252}$/, 'must be the name of a Secret')
    .describe('On Kubernetes, the Secret whose key `password` holds the password.'),
  connectionLimit: limit.describe('The most connections that the role may have, or -1 for no limit.'),
  settings: settings.describe("Defaults of PostgreSQL's settings for the role's sessions."),
  memberOf: listOf(role).describe('Roles whose privileges this one has.'),
  inherit: flag.describe('Whether the role uses the privileges of its groups without SET ROLE. Default: true.'),
  superuser: flag.describe('Whether the role passes every check of privileges.'),
  createDatabase: flag.describe('Whether the role may create databases.'),
  createRole: flag.describe('Whether the role may create roles.'),
  replication: flag.describe('Whether the role may use replication connections.'),
  bypassRls: flag.describe('Whether the role is exempt from row-level security.'),
  absent: flag.describe('Locks the role out, ends its sessions, and drops it if it owns nothing.'),
};

const DATABASE_KEYS = {
  owner: role.describe('Role that owns the database, and runs its migrations.'),
  extensions: listOf(
    z.string('must be a name').regex(/^[A-Za-z][\w-]{0,62}$/, 'is not the name of an extension'),
  ).describe('Extensions that are installed and created if they are missing.'),
  writers: listOf(role).describe("Roles that may read and change the rows of the owner's tables."),
  readers: listOf(role).describe("Roles that may read the owner's tables."),
  settings: settings.describe("Defaults of PostgreSQL's settings for the sessions of this database."),
};

export const PASSWORD_KEYS = ['passwordEnv', 'passwordFile', 'passwordSecret'] as const;

/** Keys that people try, and that must not exist. */
const REFUSED_KEYS: ReadonlyMap<string, string> = new Map([
  ['roles password', 'would put the password into the file: use passwordEnv or passwordFile'],
  ['databases absent', 'cannot be used, because a database is never dropped for you: run DROP DATABASE yourself'],
]);

/** Returns the JSON Schemas of `roles` and `databases`. */
export function describeDeclarationKeys(): Readonly<Record<keyof Declarations, object>> {
  const describe = (keys: z.ZodRawShape, description: string): object => {
    const entries = z.record(z.string(), z.strictObject(keys).partial().nullable()).describe(description);
    const { $schema: _, ...schema } = z.toJSONSchema(entries, { io: 'input' });
    return schema;
  };
  return { roles: describe(ROLE_KEYS, 'Roles, by name.'), databases: describe(DATABASE_KEYS, 'Databases, by name.') };
}

/**
 * Returns all mistakes, and the declarations without the keys that have one. A server can then look for further
 * mistakes in those.
 */
export function parseDeclarations(content: Readonly<Record<string, unknown>>): {
  readonly declarations: Declarations;
  readonly problems: readonly Problem[];
} {
  const parser = new Parser();
  const roles = parser.parseGroup<RoleDeclaration>('roles', content['roles'], newRole, ROLE_KEYS);
  const databases = parser.parseGroup<DatabaseDeclaration>(
    'databases',
    content['databases'],
    newDatabase,
    DATABASE_KEYS,
  );
  const declarations = { roles, databases };
  return { declarations, problems: [...parser.problems, ...listConflicts(declarations)] };
}

class Parser {
  readonly problems: Problem[] = [];

  parseGroup<Entry>(
    group: keyof Declarations,
    value: unknown,
    nameSchema: z.ZodType,
    keys: Readonly<Record<string, z.ZodType>>,
  ): Map<string, Entry> {
    const parsed = new Map<string, Entry>();
    const entries = this.#listEntries([group], value);
    if (entries.length > MAX_DECLARED[group])
      this.problems.push({ path: [group], message: `has more than ${MAX_DECLARED[group]} entries` });
    for (const [entryName, entry] of entries.slice(0, MAX_DECLARED[group])) {
      const fields = this.#listEntries([group, entryName], entry).flatMap(([typedKey, field]) => {
        // Without a space after the colon, the password is a part of the key.
        const key = /^password\W/.test(typedKey) ? 'password' : typedKey;
        const path = [group, entryName, key];
        // An empty source is usually a template's unset variable.
        if (Object.hasOwn(keys, key))
          return field === null && !key.startsWith('password') ? [] : [[key, this.#check(path, keys[key]!, field)]];
        const message = REFUSED_KEYS.get(`${group} ${key}`) ?? `is unknown.${didYouMean(key, Object.keys(keys))}`;
        this.problems.push({ path, message });
        return [];
      });
      if (this.#check([group, entryName], nameSchema, entryName) !== undefined)
        parsed.set(entryName, Object.fromEntries(fields) as Entry);
    }
    return parsed;
  }

  #listEntries(path: FilePath, value: unknown): readonly [string, unknown][] {
    if (typeof value === 'object' && !Array.isArray(value)) return Object.entries(value ?? {});
    if (value !== undefined) this.problems.push({ path, message: 'must hold keys and values' });
    return [];
  }

  #check(path: FilePath, schema: z.ZodType, value: unknown): unknown {
    const { data, error } = schema.safeParse(value);
    for (const issue of error?.issues ?? [])
      this.problems.push({ path: [...path, ...(issue.path as FilePath)], message: issue.message });
    return data;
  }
}

function* listConflicts({ roles, databases }: Declarations): Iterable<Problem> {
  function* listAbsent(path: FilePath, names: readonly (string | undefined)[] = []): Iterable<Problem> {
    for (const each of names)
      if (each !== undefined && roles.get(each)?.absent)
        yield { path, message: `names ${showName(each)}, which is declared as absent` };
  }
  for (const [roleName, declared] of roles) {
    const [first, second] = PASSWORD_KEYS.filter(key => declared[key] !== undefined);
    if (second !== undefined) yield { path: ['roles', roleName, second], message: `cannot be used with ${first}` };
    if (!declared.absent) yield* listAbsent(['roles', roleName, 'memberOf'], declared.memberOf);
  }
  for (const [databaseName, { owner, writers, readers }] of databases)
    for (const [key, names] of Object.entries({ owner: [owner], writers, readers }))
      yield* listAbsent(['databases', databaseName, key], names);
}
