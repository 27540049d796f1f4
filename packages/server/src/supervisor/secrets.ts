import { randomBytes } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import { SUPERUSER } from '../postgres/credentials.ts';
import { writeDurably } from '../store/durable-file.ts';

/** Generated passwords of the three roles, the superuser's name, and the token for operations. Kept in one file of mode 0600. */
export interface Secrets {
  readonly superuser: string;
  readonly superuserRole: string;
  readonly replication: string;
  readonly router: string;
  readonly token: string;
}

/** Needs no quotes in SQL, in pg_hba.conf and in a URL. */
export const ROLE_NAME: RegExp = /^[a-z_][a-z0-9_]{0,62}$/;

/** A file of secrets that may have been rotated. */
export interface Generations {
  /** How often: the number of `newest`. */
  readonly generation: number;
  readonly newest: Secrets;
  /** Those before it, the latest first: the cluster may not have left them yet. */
  readonly earlier: readonly Secrets[];
}

const EARLIER_KEPT = 4;

const ofOne = z.strictObject({
  superuser: z.string().min(1),
  superuserRole: z.string().regex(ROLE_NAME).default(SUPERUSER),
  replication: z.string().min(1),
  router: z.string().min(1),
  token: z.string().min(1),
});
const schema = ofOne.extend({
  generation: z.number().int().nonnegative().default(0),
  earlier: z.array(ofOne).max(EARLIER_KEPT).default([]),
});

/** Letters and digits only, so that a URL needs no escapes. 144 bits. */
function password(): string {
  return randomBytes(18).toString('base64url').replaceAll('-', 'x').replaceAll('_', 'y');
}

/** `roles`: of the cluster whose data this one is to have; its token is its own all the same. */
export function createSecrets(path: string, superuserRole: string = SUPERUSER, roles: Omit<Secrets, 'token'> | null = null): Secrets {
  const own = roles ?? { superuser: password(), superuserRole, replication: password(), router: password() };
  const secrets: Secrets = {
    superuser: own.superuser,
    superuserRole: own.superuserRole,
    replication: own.replication,
    router: own.router,
    token: password(),
  };
  writeDurably(path, `${JSON.stringify(secrets, null, 2)}\n`, 0o600);
  return secrets;
}

/** Gives the file a new generation. `own` leaves the superuser's password as it is: applications may log in with it. Throws `state-corrupt`. */
export function rotateSecrets(path: string, which: 'own' | 'all' = 'own'): void {
  const { generation, newest, earlier } = readGenerations(path);
  const superuser = which === 'all' ? password() : newest.superuser;
  const next = { ...newest, superuser, replication: password(), router: password(), token: password() };
  const content = { ...next, generation: generation + 1, earlier: [newest, ...earlier].slice(0, EARLIER_KEPT) };
  writeDurably(path, `${JSON.stringify(content, null, 2)}\n`, 0o600);
}

/** Those of the generation that the cluster uses; the newest where the file does not have that one. Pure. */
export function secretsInForce(
  { generation, newest, earlier }: Generations,
  { secretsGeneration = 0 }: Pick<ClusterState, 'secretsGeneration'>,
): Secrets {
  return earlier[generation - secretsGeneration - 1] ?? newest;
}

/** The newest. Throws as readGenerations does. */
export function readSecrets(path: string): Secrets {
  return readGenerations(path).newest;
}

/** Throws `state-corrupt` when the file is missing or unreadable. */
export function readGenerations(path: string): Generations {
  try {
    if (!existsSync(path)) throw new Error('it is missing');
    const { generation, earlier, ...newest } = schema.parse(JSON.parse(readFileSync(path, 'utf8')));
    return { generation, newest, earlier };
  } catch (error) {
    // The words of JSON.parse quote the file.
    throw new UnderstudyError('state-corrupt', {
      path,
      why: error instanceof SyntaxError ? 'it is not valid JSON' : (error as Error).message,
    });
  }
}
