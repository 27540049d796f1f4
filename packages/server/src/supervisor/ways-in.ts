// Builds the connection strings of a running cluster for users, and the superuser endpoints for this process.

import { UnderstudyError } from '@understudy/core/cluster';
import type { UrlRole } from '../api/facade.ts';
import type { MemberStatus, StatusDocument } from '../api/types.ts';
import { type Endpoint, withConnection } from '../postgres/connection.ts';
import { agentLogin, asSuperuser, OWN_DATABASE } from '../postgres/credentials.ts';
import { isPasswordOf } from '../postgres/own-objects.ts';
import type { TlsSources } from '../postgres/tls-files.ts';
import { authority } from './ports.ts';
import type { Secrets } from './secrets.ts';

const QUESTION_MS = 2000;

interface WaysInPorts {
  readonly secrets: () => Secrets;
  /** This machine's certificate, for servers on other machines. Null if those connections are not encrypted. */
  readonly machineTls: TlsSources | null;
  /** Returns the address that clients connect to. */
  readonly router: () => { readonly host: string; readonly port: number };
  readonly status: () => StatusDocument;
}

/** Provides URLs and endpoints for connecting to the router and the members. */
export class WaysIn {
  readonly #ports: WaysInPorts;

  constructor(ports: WaysInPorts) {
    this.#ports = ports;
  }

  /** Returns the superuser's URL with the generated password. Throws `no-such-role` if no member has this role. */
  url(role: 'router' | 'primary' | 'replica'): string {
    const secrets = this.#ports.secrets();
    const at = role === 'router' ? this.#ports.router() : this.#memberOf(role);
    return `postgres://${secrets.superuserRole}:${encodeURIComponent(secrets.superuser)}@${authority(at.host, at.port)}/postgres`;
  }

  /** Like `url`, but omits the password if a DBA has changed it. Throws `no-such-role`. */
  async currentUrl(role: UrlRole): Promise<string> {
    if (role === 'agent') {
      const { user, password } = agentLogin(this.#ports.secrets());
      const { host, port } = this.#memberOf('primary');
      return `postgres://${user}:${password}@${authority(host, port)}/${OWN_DATABASE}`;
    }
    const url = this.url(role);
    return (await this.#isPeoplesPasswordOurs()) ? url : url.replace(/^(postgres:\/\/[^:]*):[^@]*@/, '$1@');
  }

  /** Returns null if no primary is running. */
  primary(): Endpoint | null {
    const primary = this.#ports.status().members.find(m => m.role === 'primary' && m.state === 'running');
    return primary ? this.to(primary) : null;
  }

  to({ host, port }: MemberStatus): Endpoint {
    return { host, port, ...asSuperuser(this.#ports.secrets()), tls: this.#ports.machineTls };
  }

  #memberOf(role: 'primary' | 'replica'): MemberStatus {
    const { members, summary } = this.#ports.status();
    const found = members.find(m => m.role === role && m.state === 'running' && m.applyDelayMs === undefined);
    if (!found) throw new UnderstudyError('no-such-role', { role, why: summary });
    return found;
  }

  /** Returns true if the superuser created for users still has its generated password. Assumes so if the primary cannot be queried. */
  async #isPeoplesPasswordOurs(): Promise<boolean> {
    const { superuserRole, superuser } = this.#ports.secrets();
    const primary = this.primary();
    if (primary === null) return true;
    const question = `SELECT rolpassword AS secret FROM pg_catalog.pg_authid WHERE rolname = '${superuserRole}'`;
    return await withConnection(primary, { deadlineMs: QUESTION_MS }, connection => connection.query(question)).then(
      ([rows]) => isPasswordOf(rows?.[0]?.['secret'] ?? '', superuser),
      () => true,
    );
  }
}
