// Runs an OpenID provider on loopback. Each person is a client of it, so that a token needs no browser.

import { generateKeyPairSync, type KeyObject, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { SignJWT } from 'jose';
import { Provider } from 'oidc-provider';

export const AUDIENCE = 'urn:example:database';
export const DEVICE_GRANT = 'urn:ietf:params:oauth:grant-type:device_code';

export class TestIssuer {
  url = '';
  provider!: Provider;
  /** If set, answers in place of the provider. */
  override: RequestListener | null = null;
  /** The header of the response with the keys. */
  cacheControl: string | null = null;
  readonly #servers: ReturnType<typeof createServer>[] = [];
  #key!: { readonly privateKey: KeyObject; readonly kid: string };
  #plainUrl = '';

  /** With a certificate, the issuer's URL has https. */
  static async start(certificate?: { cert: string; key: string }): Promise<TestIssuer> {
    const issuer = new TestIssuer();
    const listener: RequestListener = (request, response) => {
      if (issuer.cacheControl !== null) response.setHeader('cache-control', issuer.cacheControl);
      void (issuer.override ?? issuer.provider.callback())(request, response);
    };
    const listen = async (server: ReturnType<typeof createServer>): Promise<number> => {
      issuer.#servers.push(server);
      await once(server.listen(0, '127.0.0.1'), 'listening');
      return (server.address() as AddressInfo).port;
    };
    issuer.#plainUrl = `http://127.0.0.1:${await listen(createServer(listener))}`;
    issuer.url = certificate
      ? `https://127.0.0.1:${await listen(createTlsServer(certificate, listener))}`
      : issuer.#plainUrl;
    issuer.rotateKeys();
    return issuer;
  }

  /** Replaces the signing key, and withdraws the old one. */
  rotateKeys(): void {
    this.#key = { ...generateKeyPairSync('rsa', { modulusLength: 2048 }), kid: randomUUID() };
    const noBrowser = { redirect_uris: [], response_types: [] };
    this.provider = new Provider(this.url, {
      jwks: { keys: [{ ...this.#key.privateKey.export({ format: 'jwk' }), kid: this.#key.kid }] },
      cookies: { keys: ['test'] },
      clients: [
        ...['ann', 'bob', 'ann@example.org', 'postgres'].map(name => ({
          ...noBrowser,
          client_id: name,
          client_secret: 'secret',
          grant_types: ['client_credentials'],
        })),
        { ...noBrowser, client_id: 'psql', grant_types: [DEVICE_GRANT], token_endpoint_auth_method: 'none' as const },
      ],
      ttl: { ClientCredentials: 600 },
      features: {
        devInteractions: { enabled: false },
        clientCredentials: { enabled: true },
        deviceFlow: { enabled: true },
        resourceIndicators: {
          defaultResource: () => AUDIENCE,
          useGrantedResource: () => true,
          getResourceServerInfo: (_, audience) => ({ audience, scope: 'db read', accessTokenFormat: 'jwt' }),
        },
      },
    });
  }

  /** Gets a token from the provider's token endpoint. */
  async getToken(name: string, parameters: Record<string, string> = {}): Promise<string> {
    const response = await fetch(`${this.#plainUrl}/token`, {
      method: 'POST',
      headers: { authorization: `Basic ${btoa(`${encodeURIComponent(name)}:secret`)}` },
      body: new URLSearchParams({ grant_type: 'client_credentials', scope: 'db read', ...parameters }),
    });
    const body = (await response.json()) as { access_token?: string };
    if (body.access_token === undefined) throw new Error(JSON.stringify(body));
    return body.access_token;
  }

  /** Signs a token for `ann` that the provider would not issue. */
  sign(claims: Record<string, unknown>, header: object = {}, key: KeyObject = this.#key.privateKey): Promise<string> {
    const exp = Math.floor(Date.now() / 1000) + 600;
    return new SignJWT({ iss: this.url, aud: AUDIENCE, sub: 'ann', scope: 'db read', exp, ...claims })
      .setProtectedHeader({ alg: 'RS256', kid: this.#key.kid, ...header })
      .sign(key);
  }

  /** The options of an `oauth` rule for this issuer. */
  get ruleOptions(): string {
    return `issuer="${this.url}" scope="db read" audience=${AUDIENCE}`;
  }

  stop(): void {
    for (const server of this.#servers) server.close().closeAllConnections();
  }
}
