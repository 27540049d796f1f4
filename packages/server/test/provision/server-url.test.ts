import { describe, expect, it } from 'vitest';
import { resolveServerUrl } from '../../src/provision/server-url.ts';

const resolve = (url: string, env: Record<string, string> = {}) =>
  resolveServerUrl(url, { env: { HOME: '/nonexistent', ...env }, cwd: '/' }, () => undefined);

describe('the URL of a server to copy', () => {
  it('takes missing parts from the environment', async () => {
    expect(await resolve('postgres://db.example', { PGPASSWORD: 'secret', PGSSLMODE: 'disable' })).toEqual({
      host: 'db.example',
      port: 5432,
      user: 'postgres',
      password: 'secret',
      database: 'postgres',
      tls: null,
    });
  });

  it('is parsed with all its parts', async () => {
    expect(
      await resolve('postgresql://cop%40y:p%2Fw@[::1]:6000/shop?sslrootcert=system', { PGPASSWORD: 'other' }),
    ).toEqual({
      host: '::1',
      port: 6000,
      user: 'cop@y',
      password: 'p/w',
      database: 'shop',
      tls: { mode: 'verify-full', rootCert: null, cert: null, key: null },
    });
  });

  it.each([
    ['postgres:///shop', 'must name one server'],
    ['postgres://a,b/shop', 'must name one server'],
    ['postgres://a/shop?sslmode=sometimes', 'sslmode may be'],
    ['postgres://a/shop?sslmode=verify-full', 'needs sslrootcert'],
    ['postgres://a/shop?sslmode=require&sslrootcert=missing.crt', 'sslrootcert /missing.crt cannot be read'],
  ])('is refused: %s', (url, why) => expect(resolve(url)).rejects.toThrow(why));
});
