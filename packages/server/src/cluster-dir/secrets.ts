// Generates, reads and rotates secrets.json, which holds the passwords of Understudy's roles and the API token.

import { randomBytes } from 'node:crypto';
import { type ClusterState, pick, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { errnoOf, explainDeniedAccess, isAccessible } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { DEFAULT_SUPERUSER } from '@understudy/postgres/client';
import { writeFileDurably } from '@understudy/store';
import * as z from 'zod';

/**
 * The cluster's credentials, stored in one file with mode 0600. `superuser`, `replication` and `router` are the
 * passwords of those roles. `superuserRole` is the superuser's name, and `token` is the API token.
 */
export interface ClusterSecrets {
  readonly superuser: string;
  readonly superuserRole: string;
  readonly replication: string;
  readonly router: string;
  readonly token: string;
  /** Present if the cluster was created with the settings `user`, `password`, `database` or `init`. */
  readonly application?: ApplicationLogin | undefined;
}

/** All that a proxy gets of them. */
export type ProxySecrets = Pick<ClusterSecrets, 'router'>;

/** The login in the URLs that Understudy shows. */
export interface ApplicationLogin {
  readonly user: string;
  readonly password: string;
  readonly database: string;
}

/** Matches role names that need no quoting in SQL, pg_hba.conf or a URL. */
export const UNQUOTED_ROLE_NAME_PATTERN: RegExp = /^[a-z_][a-z0-9_]{0,62}$/;

/** The content of a secrets file. Each rotation adds a generation: a new set of passwords and a new token. */
export interface SecretGenerations<Secrets = ClusterSecrets> {
  /** The generation number of `newest`. It starts at 0 and increases with each rotation. */
  readonly generation: number;
  readonly newest: Secrets;
  /** Previous generations, newest first. The cluster may still be using one of them. */
  readonly earlier: readonly Secrets[];
}

const MAX_EARLIER_GENERATIONS = 4;

/** Keeps unknown keys, which a newer release may have added. */
const generationSchema = z.looseObject({
  superuser: z.string().min(1),
  superuserRole: z.string().regex(UNQUOTED_ROLE_NAME_PATTERN).default(DEFAULT_SUPERUSER),
  replication: z.string().min(1),
  router: z.string().min(1),
  token: z.string().min(1),
  application: z.looseObject({ user: z.string(), password: z.string(), database: z.string() }).optional(),
});
const secretsFileSchema = generationSchema.extend({
  generation: z.number().int().nonnegative().default(0),
  earlier: z.array(generationSchema).max(MAX_EARLIER_GENERATIONS).default([]),
});
/** Drops all other keys, so it also accepts a member's file. */
const proxyGenerationSchema = z.object({ router: generationSchema.shape.router });
const proxyFileSchema = proxyGenerationSchema.extend({
  generation: secretsFileSchema.shape.generation,
  earlier: z.array(proxyGenerationSchema).default([]),
});

/** Returns the text of a proxy's secrets file, given that of a member's. */
export function extractProxySecrets(secretsJson: string): string {
  return `${JSON.stringify(proxyFileSchema.parse(JSON.parse(secretsJson)), null, 2)}\n`;
}

/** Generates 144 random bits as letters and digits, so that a URL needs no escaping. */
export function generatePassword(): string {
  return randomBytes(18).toString('base64url').replaceAll('-', 'x').replaceAll('_', 'y');
}

/** Returns the passwords of a new cluster with the application's login. The defaults are those of Docker's image. */
export function generatePasswordsWithLogin(
  settings: Settings,
  superuserRole: string = DEFAULT_SUPERUSER,
): Omit<ClusterSecrets, 'token'> {
  const user = settings.user ?? DEFAULT_SUPERUSER;
  const password = settings.password ?? generatePassword();
  return {
    superuser: user === superuserRole ? password : generatePassword(),
    superuserRole,
    replication: generatePassword(),
    router: generatePassword(),
    application: { user, password, database: settings.database ?? user },
  };
}

/** Returns the application's login, which by default is the superuser's. */
export function selectApplicationLogin({ application, superuserRole, superuser }: ClusterSecrets): ApplicationLogin {
  if (application !== undefined && application.user !== superuserRole) return application;
  return { user: superuserRole, password: superuser, database: application?.database ?? 'postgres' };
}

/**
 * Creates the secrets file. If the cluster is created from another cluster's data, its roles already have passwords,
 * which the caller passes as `existingPasswords`. The API token is always newly generated.
 */
export async function createSecrets(
  path: string,
  superuserRole: string = DEFAULT_SUPERUSER,
  existingPasswords: Omit<ClusterSecrets, 'token'> | null = null,
): Promise<ClusterSecrets> {
  const passwords: Omit<ClusterSecrets, 'token'> = existingPasswords ?? {
    superuser: generatePassword(),
    superuserRole,
    replication: generatePassword(),
    router: generatePassword(),
  };
  const secrets: ClusterSecrets = {
    ...pick(passwords, 'superuser', 'superuserRole', 'replication', 'router'),
    token: generatePassword(),
    ...(passwords.application && { application: passwords.application }),
  };
  await writeFileDurably(path, `${JSON.stringify(secrets, null, 2)}\n`, 0o600);
  return secrets;
}

/**
 * Adds a new generation to the file. The scope `except-superuser` leaves the superuser's password unchanged, because
 * applications may be using it. Throws `state-corrupt`.
 */
export async function rotateSecrets(
  path: string,
  scope: 'except-superuser' | 'all' = 'except-superuser',
): Promise<void> {
  const { generation, newest, earlier } = await readSecretGenerations(path);
  const superuser = scope === 'all' ? generatePassword() : newest.superuser;
  const next = {
    ...newest,
    superuser,
    replication: generatePassword(),
    router: generatePassword(),
    token: generatePassword(),
  };
  const content = {
    ...next,
    generation: generation + 1,
    earlier: [newest, ...earlier].slice(0, MAX_EARLIER_GENERATIONS),
  };
  await writeFileDurably(path, `${JSON.stringify(content, null, 2)}\n`, 0o600);
}

/**
 * Returns the secrets of the generation that the cluster state marks as active. Falls back to the newest secrets if the
 * file does not contain that generation.
 */
export function selectActiveSecrets<Secrets>(
  { generation, newest, earlier }: SecretGenerations<Secrets>,
  { secretsGeneration = 0 }: Pick<ClusterState, 'secretsGeneration'>,
): Secrets {
  return earlier[generation - secretsGeneration - 1] ?? newest;
}

/** Returns the newest generation. Throws like `readSecretGenerations`. */
export async function readSecrets(path: string): Promise<ClusterSecrets> {
  return (await readSecretGenerations(path)).newest;
}

/** Reads all generations. Throws `state-corrupt` if the file is missing or unreadable. */
export async function readSecretGenerations(path: string): Promise<SecretGenerations> {
  const { generation, earlier, ...newest } = await readSecretsFile(path, secretsFileSchema);
  return { generation, newest, earlier };
}

/** Like `readSecretGenerations`, for a proxy. */
export async function readProxySecretGenerations(path: string): Promise<SecretGenerations<ProxySecrets>> {
  const { generation, earlier, ...newest } = await readSecretsFile(path, proxyFileSchema);
  return { generation, newest, earlier };
}

async function readSecretsFile<Content>(path: string, schema: z.ZodType<Content>): Promise<Content> {
  try {
    if (!(await isAccessible(path))) throw new Error('it is missing');
    return schema.parse(JSON.parse(await readFile(path, 'utf8')));
  } catch (error) {
    if (errnoOf(error) === 'EACCES') throw explainDeniedAccess(error as Error, path);
    // Do not pass on a JSON.parse error message, because it quotes the file and would leak secrets.
    throw new UnderstudyError('state-corrupt', {
      path,
      why: error instanceof SyntaxError ? 'it is not valid JSON' : (error as Error).message,
    });
  }
}
