import { describe, expect, it } from 'vitest';
import { parseServerUrl } from '../../../src/cli/options/server-url.ts';

describe('the URL of a server to copy', () => {
  it("uses PostgreSQL's defaults, and the environment's password if it has none", () => {
    expect(parseServerUrl('postgres://db.example', 'secret')).toEqual({
      host: 'db.example',
      port: 5432,
      user: 'postgres',
      password: 'secret',
      database: 'postgres',
      tls: null,
    });
  });

  it('is parsed with all its parts', () => {
    expect(
      parseServerUrl(
        'postgresql://cop%40y:p%2Fw@[::1]:6000/shop?sslmode=verify-full&sslrootcert=ca.crt',
        'other',
        '/etc',
      ),
    ).toEqual({
      host: '::1',
      port: 6000,
      user: 'cop@y',
      password: 'p/w',
      database: 'shop',
      tls: { mode: 'verify-full', rootCert: '/etc/ca.crt', cert: null, key: null },
    });
  });

  it.each([
    ['postgres:///shop', 'must name one server'],
    ['postgres://a,b/shop', 'must name one server'],
    ['postgres://a/shop?sslmode=sometimes', 'may set sslmode to'],
    ['postgres://a/shop?sslmode=verify-full', 'needs sslrootcert'],
  ])('is refused: %s', (url, why) => expect(() => parseServerUrl(url)).toThrow(why));
});
