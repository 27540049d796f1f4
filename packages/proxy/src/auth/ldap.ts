// Checks a password against an LDAP directory, with the steps of CheckLDAPAuth in src/backend/libpq/auth.c.

import { isIP } from 'node:net';
import type { SecureContext } from 'node:tls';
import type { LdapOptions, LdapSearch, ProviderVerdict } from '@understudy/core/cluster';
import { BusyError, Client, type DN, Filter, ResultCodeError, UnavailableError } from 'ldapts';

export interface LdapAccess {
  /** The passwords of the accounts that search, by DN. */
  readonly passwords: Readonly<Record<string, string>>;
  readonly secureContext: () => SecureContext;
  /** The limit for each server. */
  readonly timeoutMs: number;
}

/**
 * Returns the verdict of the first server that gives one. The identity is the DN. Rejects if no server does.
 *
 * @param password Must not be empty, because a directory takes that for an anonymous bind, which succeeds.
 */
export async function checkLdapPassword(
  options: LdapOptions,
  user: string,
  password: string,
  access: LdapAccess,
): Promise<ProviderVerdict> {
  if ('filter' in options.dn && /[*()\\/]/.test(user)) return { refusal: 'the name has one of *, (, ), \\ and /' };
  const failures: string[] = [];
  for (const url of options.urls) {
    const host = new URL(url).hostname.replace(/^\[|\]$/g, '');
    const tls = () => ({ secureContext: access.secureContext(), ...(isIP(host) === 0 && { servername: host }) });
    const client = new Client({ url, ...(url.startsWith('ldaps:') && { tlsOptions: tls() }) });
    const timeout = Promise.withResolvers<never>();
    const timer = setTimeout(
      () => timeout.reject(new Error(`no answer within ${access.timeoutMs} ms`)),
      access.timeoutMs,
    );
    const check = async (): Promise<ProviderVerdict> => {
      if (options.startTls) await client.startTLS(tls());
      const { dn } = options;
      const found = 'filter' in dn ? await search(client, dn, user, access) : { identity: toDn(dn, user) };
      return 'refusal' in found ? found : await bind(client, found.identity, password);
    };
    try {
      return await Promise.race([check(), timeout.promise]);
    } catch (error) {
      failures.push(`${url}: ${describe(error)}`);
    } finally {
      clearTimeout(timer);
      client.unbind().catch(() => undefined);
    }
  }
  throw new Error(failures.join('; '));
}

/** A prefix without `=` starts no DN, but a name such as `DOMAIN\user` or `user@domain`, which has no escapes. */
function toDn({ prefix, suffix }: { readonly prefix: string; readonly suffix: string }, user: string): string {
  // RFC 4514, section 2.4.
  const value = prefix.includes('=') ? user.replace(/["+,;<=>\\]|^[ #]| $/g, '\\$&') : user;
  return `${prefix}${value}${suffix}`;
}

async function search(
  client: Client,
  { baseDn, scope, filter, bindDn }: LdapSearch,
  user: string,
  { passwords }: LdapAccess,
): Promise<ProviderVerdict> {
  if (bindDn !== null) {
    if (!Object.hasOwn(passwords, bindDn)) throw new Error(`proxy.ldapPasswordFile has no password for ${bindDn}`);
    const verdict = await bind(client, bindDn, passwords[bindDn]!);
    if ('refusal' in verdict) throw new Error(verdict.refusal);
  }
  const { searchEntries } = await client.search(baseDn, {
    scope,
    filter: filter.replaceAll('$username', () => Filter.escape(user)),
    attributes: ['1.1'],
  });
  const [entry, ...others] = searchEntries;
  if (!entry?.dn || others.length > 0) return { refusal: `the search found ${searchEntries.length} entries` };
  return { identity: entry.dn };
}

async function bind(client: Client, dn: string, password: string): Promise<ProviderVerdict> {
  try {
    // The library would take a string such as `EXTERNAL` for a SASL mechanism.
    await client.bind({ toString: () => dn } as DN, password);
    return { identity: dn };
  } catch (error) {
    if (!(error instanceof ResultCodeError) || error instanceof BusyError || error instanceof UnavailableError)
      throw error;
    return { refusal: `the bind as ${dn} failed: ${describe(error)}` };
  }
}

/** The error for a host with several addresses has a code, but no message. */
function describe(error: unknown): string {
  const { name, message, code } = error as NodeJS.ErrnoException;
  return error instanceof ResultCodeError ? `${name} ${message.trim()}` : message || String(code);
}
