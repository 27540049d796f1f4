// Builds the connection URLs that are shown to users, and the endpoints through which this process connects to the
// servers as superuser.

import { UnderstudyError } from '@understudy/core/cluster';
import {
  AGENT_DATABASE,
  deriveAgentLogin,
  type Endpoint,
  queryOnce,
  superuserLoginWithFallbacks,
  type TlsFilePaths,
} from '@understudy/postgres/client';
import { passwordMatchesVerifier } from '@understudy/postgres/instance';
import type { ConnectionUrlRole } from '../api/facade.ts';
import type { MemberStatus, StatusDocument } from '../api/types.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import { type ClusterSecrets, selectApplicationLogin } from '../cluster-dir/secrets.ts';

const QUERY_TIMEOUT_MS = 2000;

export interface ConnectionUrlsDeps {
  readonly secrets: () => ClusterSecrets;
  /**
   * This machine's TLS files, for connecting to servers on other machines. Null if those connections are not encrypted.
   */
  readonly machineTls: TlsFilePaths | null;
  /** Returns the address that clients connect to. */
  readonly routerAddress: () => { readonly host: string; readonly port: number };
  readonly status: () => StatusDocument;
}

/** Provides URLs and endpoints for connecting to the router and the members. */
export class ConnectionUrls {
  readonly #deps: ConnectionUrlsDeps;

  constructor(deps: ConnectionUrlsDeps) {
    this.#deps = deps;
  }

  /**
   * Returns a URL that has the application's login. `role` selects the router, the primary or a
   * replica without an apply delay. Throws `no-such-role` if no such member is running.
   */
  applicationUrl(role: 'router' | 'primary' | 'replica'): string {
    const { user, password, database } = selectApplicationLogin(this.#deps.secrets());
    const address = role === 'router' ? this.#deps.routerAddress() : this.#findMember(role);
    return `postgresql://${user}:${encodeURIComponent(password)}@${formatHostPort(address.host, address.port)}/${database}`;
  }

  /**
   * Like `applicationUrl`, but omits the password if a DBA has changed it. If `role` is `agent`, returns instead the
   * URL with which the agent logs in to the primary. Throws `no-such-role`.
   */
  async verifiedUrl(role: ConnectionUrlRole): Promise<string> {
    if (role === 'agent') {
      const { user, password } = deriveAgentLogin(this.#deps.secrets());
      const { host, port } = this.#findMember('primary');
      return `postgresql://${user}:${password}@${formatHostPort(host, port)}/${AGENT_DATABASE}`;
    }
    const url = this.applicationUrl(role);
    return (await this.#isPasswordUnchanged()) ? url : url.replace(/^(postgresql:\/\/[^:]*):[^@]*@/, '$1@');
  }

  /** Returns the address and the superuser login of the primary, or null if no primary is running. */
  primaryEndpoint(): Endpoint | null {
    const primary = this.#deps.status().members.find(m => m.role === 'primary' && m.state === 'running');
    return primary ? this.memberEndpoint(primary) : null;
  }

  memberEndpoint({ host, port }: MemberStatus): Endpoint {
    return { host, port, ...superuserLoginWithFallbacks(this.#deps.secrets()), tls: this.#deps.machineTls };
  }

  #findMember(role: 'primary' | 'replica'): MemberStatus {
    const { members, summary } = this.#deps.status();
    const found = members.find(m => m.role === role && m.state === 'running' && m.applyDelayMs === undefined);
    if (!found) throw new UnderstudyError('no-such-role', { role, why: summary });
    return found;
  }

  /**
   * Returns true if the application's role still has the password that Understudy knows. Also returns true if the
   * primary cannot be queried.
   */
  async #isPasswordUnchanged(): Promise<boolean> {
    const { user, password } = selectApplicationLogin(this.#deps.secrets());
    const primary = this.primaryEndpoint();
    if (primary === null) return true;
    const sql = `SELECT rolpassword AS secret FROM pg_catalog.pg_authid WHERE rolname = '${user}'`;
    return await queryOnce(primary, { timeoutMs: QUERY_TIMEOUT_MS }, sql).then(
      ([rows]) => passwordMatchesVerifier(rows?.[0]?.['secret'] ?? '', password),
      () => true,
    );
  }
}
