// Tries the entries of the `--users` file on the servers, and derives SCRAM verifiers from its plaintext passwords.

import type { ClientIdentity, ServerAddress } from '@understudy/router';
import { connectAsClientRole, connectAsRouterRole, LoginRefused } from '@understudy/router';
import { deriveScramVerifier, type ScramVerifier } from '@understudy/wire';
import type { ProxyOptions } from '../options.ts';

/** PostgreSQL's default iteration count (SCRAM_SHA_256_DEFAULT_ITERATIONS). */
const ITERATIONS = 4096;
/** The SQLSTATE class for invalid authorization. */
const INVALID_AUTHORIZATION = '28';

/**
 * Derives a verifier for `password`, using the salt that the PostgreSQL servers store for the role. The salts must
 * match, because the proxy logs in to the servers with the SCRAM keys from the client's login, and those keys depend on
 * the salt.
 *
 * The salt is obtained by logging in to the first server that responds. Returns null if that server rejects the
 * password, and throws if no server responds. `defaultSalt` is for a server that asks for no password.
 */
export async function deriveVerifierWithServerSalt(
  servers: readonly ServerAddress[],
  user: string,
  password: string,
  defaultSalt: Buffer,
  { router, serverTls, connectTimeoutMs }: Pick<ProxyOptions, 'router' | 'serverTls' | 'connectTimeoutMs'>,
): Promise<ScramVerifier | null> {
  let failure: Error = new Error('no server is known');
  for (const address of servers) {
    try {
      const connection = await connectAsRouterRole(address, {
        router: { ...router, user, password, otherPasswords: [] },
        serverTls,
        connectTimeoutMs,
      });
      const { salt, iterations } = connection.salt ?? { salt: defaultSalt, iterations: ITERATIONS };
      connection.end();
      return deriveScramVerifier(password, salt, iterations);
    } catch (error) {
      if (error instanceof LoginRefused && error.fields.code.startsWith(INVALID_AUTHORIZATION)) return null;
      failure = error as Error;
    }
  }
  throw failure;
}

/** Returns true if the first server that responds rejects the password that a client has proved. */
export async function isPasswordRejected(
  servers: readonly ServerAddress[],
  identity: ClientIdentity,
  options: ProxyOptions,
  database: string,
): Promise<boolean> {
  for (const address of servers) {
    try {
      (await connectAsClientRole(address, identity, database, options)).end();
      return false;
    } catch (error) {
      if (error instanceof LoginRefused && error.fields.code.startsWith(INVALID_AUTHORIZATION)) return true;
    }
  }
  return false;
}
