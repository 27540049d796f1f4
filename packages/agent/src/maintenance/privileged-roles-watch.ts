// Watches the local server's superusers and replication roles, while an access rule must exclude them.

import { excludesPrivilegedRoles } from '@understudy/core/cluster';
import { queryPrepared } from '@understudy/postgres/client';
import {
  canExclude,
  MAX_PRIVILEGED_ROLES,
  PRIVILEGED_ROLES_SQL,
  type PrivilegedRoles,
  parseAccessRules,
} from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/** The member trusts routers for a new superuser for about this long. */
const INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 2000;

export class PrivilegedRolesWatch {
  readonly #server: PostgresServer;
  readonly #task = new PeriodicTask(INTERVAL_MS, () => performance.now());
  #rules: string | null = null;
  #isNeeded = false;
  /** The same text stands for the same roles. Null until the server has answered. */
  json: string | null = null;

  constructor(server: PostgresServer) {
    this.#server = server;
  }

  /** Undefined if the lines in pg_hba.conf should stay as they are, and null if the rules need none. */
  get roles(): PrivilegedRoles | null | undefined {
    if (!this.#isNeeded) return null;
    return this.json === null ? undefined : (JSON.parse(this.json) as PrivilegedRoles);
  }

  /** Why the rules admit fewer roles on this member than they should, or null. */
  get problem(): string | null {
    return canExclude(this.roles ?? [])
      ? null
      : `Rules with ldap, oauth or a map admit only the roles that they name, because more than ${MAX_PRIVILEGED_ROLES} roles are privileged, or pg_hba.conf cannot hold the name of one`;
  }

  /** Keeps the last answer if the server gives none. Throws `bad-access-rules`. */
  async update(rules: string | null, isRunning: boolean): Promise<void> {
    if (rules !== this.#rules) {
      this.#isNeeded = rules !== null && parseAccessRules(rules).some(excludesPrivilegedRoles);
      this.#rules = rules;
      this.#task.markDue();
    }
    if (!this.#isNeeded) this.json = null;
    if (!this.#isNeeded || !isRunning) return;
    const read = () =>
      this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared<'roles'>(connection, PRIVILEGED_ROLES_SQL),
      );
    const results = await this.#task.runIfDue(read).catch(() => undefined);
    this.json = results?.[0]?.[0]?.roles ?? this.json;
  }
}
