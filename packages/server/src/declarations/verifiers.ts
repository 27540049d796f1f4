// Compares declared passwords with stored SCRAM verifiers, so that an unchanged password is not set again. A new
// verifier for the same password would keep the routers from opening connections for the role's clients.

import { setImmediate } from 'node:timers/promises';
import {
  type Catalog,
  type PasswordVerifiers,
  type StartHistory,
  toPasswordItemId,
} from '@understudy/core/declarations';
import type { Connection } from '@understudy/postgres/client';
import { createScramVerifier, passwordMatchesVerifier } from '@understudy/postgres/instance';
import { parseScramVerifier } from '@understudy/wire';

/** A role can store a verifier of its own, whose check would take hours. Such a verifier counts as different. */
const MAX_ITERATIONS = 1_000_000;
/** The setting exists since PostgreSQL 16. */
const ITERATIONS_SQL = "SELECT coalesce(current_setting('scram_iterations', true), '4096') AS iterations";

/** Remembers its results, because each takes a millisecond or more. */
export class VerifierFinder {
  readonly #passwords: ReadonlyMap<string, string>;
  readonly #matches = new Map<string, boolean>();
  readonly #created = new Map<string, string>();

  constructor(passwords: ReadonlyMap<string, string>) {
    this.#passwords = passwords;
  }

  /** Returns the verifiers by role. */
  async find(
    connection: Connection,
    { roles, applied }: Catalog,
    history: StartHistory | null,
  ): Promise<ReadonlyMap<string, PasswordVerifiers>> {
    const iterations = Number((await connection.queryRow(ITERATIONS_SQL))['iterations']);
    const found = new Map<string, PasswordVerifiers>();
    for (const [role, password] of this.#passwords) {
      // This process also reports the cluster's health.
      await setImmediate();
      const matches = (verifier: string | null | undefined): verifier is string =>
        this.#matches.getOrInsertComputed(`${verifier} ${role}`, () => {
          const stored = parseScramVerifier(verifier ?? '');
          return (
            stored !== null &&
            stored.iterations <= Math.max(iterations, MAX_ITERATIONS) &&
            passwordMatchesVerifier(verifier!, password)
          );
        });
      const [present, id] = [roles.get(role)?.verifier, toPasswordItemId(role)];
      const verifier = matches(present)
        ? present
        : this.#created.getOrInsertComputed(role, () => createScramVerifier(password, iterations));
      this.#matches.set(`${verifier} ${role}`, true);
      found.set(role, {
        verifier,
        matching: [applied.get(id), history?.items.get(id), ...(history?.superseded.get(id) ?? [])].filter(matches),
      });
    }
    return found;
  }
}
