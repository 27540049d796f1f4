import { describe, expect, it } from 'vitest';
import {
  findInPasswordFile,
  listAddresses,
  parseConnectionUrl,
  withEnvironmentDefaults,
} from '../../src/routing/index.ts';

describe('a connection URL', () => {
  it('is parsed with all its parts, and parameters override them', () => {
    const parameters = parseConnectionUrl(
      'postgresql://a%40b:p%2Fw+@[::1]:6000,db2/shop?sslmode=require&user=c&application_name=x',
    );
    expect(parameters).toMatchObject({ user: 'c', password: 'p/w+', dbname: 'shop', sslmode: 'require' });
    expect(listAddresses(parameters)).toEqual([
      { host: '::1', port: 6000 },
      { host: 'db2', port: 5432 },
    ]);
  });

  it('takes only missing parts from the environment', () => {
    const env = { PGHOST: 'other', PGPORT: '7000', PGUSER: 'u', PGSSLMODE: 'verify-full', PGPASSWORD: '' };
    expect(withEnvironmentDefaults(parseConnectionUrl('postgres://db?sslmode=disable'), env)).toEqual({
      host: 'db',
      port: '7000',
      user: 'u',
      sslmode: 'disable',
    });
    expect(() => withEnvironmentDefaults({}, { PGGSSENCMODE: 'require' })).toThrow('PGGSSENCMODE=require');
  });

  it.each([
    ['schema=public&connection_limit=5&pool_timeout=2&pgbouncer=true', {}],
    ['ssl=1&channel_binding=require', { sslmode: 'require', channel_binding: 'require' }],
    ['sslmode=verify-full&ssl=true', { sslmode: 'verify-full' }],
  ])('may have %s', (query, expected) => expect(parseConnectionUrl(`postgres://?${query}`)).toEqual(expected));

  it.each([
    ['postgres://u:secret@x@db/shop', 'percent-encoded'],
    ['postgres://u:secret/x@db/shop', 'percent-encoded'],
    ['postgres://u:secret%@db/shop', '%25'],
    ['postgres://u:secret@db?sslmod=require', '"sslmod" is not a parameter'],
    ['postgres://u:secret@db?sslaccept=strict', 'write sslmode=verify-full'],
    ['postgres://u:secret@db?require_auth=scram-sha-256', 'write channel_binding=require'],
  ])('is refused without showing the password: %s', (url, why) => {
    expect(() => parseConnectionUrl(url)).toThrow(why);
    expect(() => parseConnectionUrl(url)).not.toThrow('secret');
  });
});

it('a password file yields the first matching line', () => {
  const text = ['#*:*:*:*:comment', 'db:5433:*:app:port', 'db:*:shop:app:a\\:b\\\\', '*:*:*:*:any'].join('\n');
  expect(findInPasswordFile(text, { host: 'db', port: 5432 }, 'shop', 'app')).toBe('a:b\\');
  expect(findInPasswordFile(text, { host: 'db', port: 5432 }, 'shop', 'other')).toBe('any');
});
