// What access rules say about identities that a directory, an issuer of tokens or a certificate vouches for.

export interface LdapSearch {
  readonly baseDn: string;
  readonly scope: 'base' | 'one' | 'sub';
  /** `$username` stands for the role's name. */
  readonly filter: string;
  /** Null for an anonymous search. */
  readonly bindDn: string | null;
}

export interface LdapOptions {
  /** One `ldap://` or `ldaps://` URL with host and port for each server, in the order in which they are tried. */
  readonly urls: readonly string[];
  readonly startTls: boolean;
  /** How the client's DN is found: by a search, or by putting the role's name between two texts. */
  readonly dn: LdapSearch | { readonly prefix: string; readonly suffix: string };
}

export interface OAuthOptions {
  /** The `iss` of tokens. */
  readonly issuer: string;
  /** The URL of the issuer's discovery document. */
  readonly discoveryUrl: string;
  readonly audience: string;
  readonly scopes: readonly string[];
  /** The claim that holds the identity. */
  readonly claim: string;
  /** `password` asks for the token as a password, for drivers without SASL OAUTHBEARER. */
  readonly token: 'sasl' | 'password';
}

/** What a directory or an issuer says of a client. `refusal` is for the log. */
export type ProviderVerdict = { readonly identity: string } | { readonly refusal: string };

/** A line of a user name map. In a role's name, `\1` stands for the first group of the identity's expression. */
export interface NameMapping {
  readonly identity: string | RegExp;
  readonly role: { readonly kind: 'name' | 'group'; readonly name: string } | { readonly kind: 'all' };
}

/** Bounds the time that a regular expression takes. */
const MAX_MAPPED_IDENTITY_LENGTH = 1024;

/**
 * True if `identity` may log in as `user`, which is a member of `groups`. Without a map, the names must be equal. This
 * follows check_ident_usermap in src/backend/libpq/hba.c.
 */
export function mayLogInAs(
  map: readonly NameMapping[] | undefined,
  identity: string,
  { user, groups }: { readonly user: string; readonly groups: readonly string[] },
): boolean {
  if (map === undefined) return identity === user;
  if (identity.length > MAX_MAPPED_IDENTITY_LENGTH) return false;
  return map.some(({ identity: pattern, role }) => {
    const match = typeof pattern === 'string' ? (pattern === identity ? [] : null) : pattern.exec(identity);
    if (match === null) return false;
    if (role.kind !== 'name') return role.kind === 'all' || groups.includes(role.name);
    if (typeof pattern === 'string' || !role.name.includes('\\1')) return role.name === user;
    const group = match[1];
    return group !== undefined && role.name.replace('\\1', () => group) === user;
  });
}
