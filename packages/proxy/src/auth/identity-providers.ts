// Asks LDAP directories and OAuth issuers who a client is. Their libraries are loaded at the first such login.

import type { Socket } from 'node:net';
import { createSecureContext, getCACertificates, type SecureContext } from 'node:tls';
import type { LdapOptions, OAuthOptions, ProviderVerdict } from '@understudy/core/cluster';
import type { ProxyOptions } from '../options.ts';
import { providerUnavailableError } from './login-errors.ts';
import { LookupQueue } from './lookup-queue.ts';
import type { OAuthIssuer } from './oauth-issuer.ts';

export class IdentityProviders {
  readonly #options: ProxyOptions;
  /** Each rule has its own, so that a slow directory holds up no other. New rules start afresh. */
  readonly #ldapQueues = new WeakMap<LdapOptions, LookupQueue>();
  readonly #issuers = new WeakMap<OAuthOptions, OAuthIssuer>();
  #trust: { readonly ca: string | null; readonly context: SecureContext } | null = null;

  constructor(options: ProxyOptions) {
    this.#options = options;
  }

  /** Throws RouterFailure if no server of the directory gives a verdict in time. */
  async checkPassword(ldap: LdapOptions, user: string, password: string, socket: Socket): Promise<ProviderVerdict> {
    const { checkLdapPassword } = await import('./ldap.ts');
    const { ldapPasswords: passwords, providerTimeoutMs: timeoutMs } = this.#options;
    const access = { passwords, timeoutMs, secureContext: this.#getSecureContext };
    const arrivedAtMs = performance.now();
    const check = async (): Promise<ProviderVerdict> => {
      if (performance.now() - arrivedAtMs > timeoutMs * ldap.urls.length)
        throw new Error('too many logins wait for it');
      return await checkLdapPassword(ldap, user, password, access);
    };
    return await this.#ldapQueues
      .getOrInsertComputed(ldap, () => new LookupQueue())
      .run(socket, check)
      .catch((error: Error) => Promise.reject(providerUnavailableError('LDAP server', error.message)));
  }

  /** Throws RouterFailure if the issuer does not give its keys in time. */
  async checkToken(oauth: OAuthOptions, token: string): Promise<ProviderVerdict> {
    const module = await import('./oauth-issuer.ts');
    return await this.#issuers
      .getOrInsertComputed(oauth, () => new module.OAuthIssuer(oauth))
      .verify(token, oauth, { secureContext: this.#getSecureContext, timeoutMs: this.#options.providerTimeoutMs })
      .catch((error: Error) => Promise.reject(providerUnavailableError('OAuth issuer', error.message)));
  }

  /** Parsing the system's authorities takes tens of milliseconds, so the result is kept. */
  readonly #getSecureContext = (): SecureContext => {
    const ca = this.#options.providerCa;
    if (this.#trust?.ca !== ca)
      this.#trust = {
        ca,
        context: createSecureContext({ ca: ca ?? [...getCACertificates(), ...getCACertificates('system')] }),
      };
    return this.#trust.context;
  };
}
