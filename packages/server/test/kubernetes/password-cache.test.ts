import { expect, test } from 'vitest';
import { PasswordCache } from '../../src/kubernetes/password-cache.ts';

function createCache(secrets: Record<string, string | Error>) {
  const [reads, warnings]: [string[], string[]] = [[], []];
  const fetch = async (name: string): Promise<string | null> => {
    reads.push(name);
    if (secrets[name] instanceof Error) throw secrets[name];
    return secrets[name] ?? null;
  };
  return { cache: new PasswordCache(fetch, message => warnings.push(message)), reads, warnings };
}

const MANY = Array.from({ length: 1000 }, (_, index) => `s${index}`);
const setAll = (password: string): Record<string, string> => Object.fromEntries(MANY.map(name => [name, password]));

test('a password is read again after 15 s', async () => {
  const secrets = { a: 'old' };
  const { cache } = createCache(secrets);
  await cache.refresh(['a'], 0);
  secrets.a = 'new';
  expect([await cache.refresh(['a'], 10_000), cache.get('a')]).toEqual([true, 'old']);
  expect([await cache.refresh(['a'], 15_000), cache.get('a')]).toEqual([true, 'new']);
});

test('1,000 Secrets are read at once at first, and then in turn, 20 in each check', async () => {
  const secrets = setAll('old');
  const { cache, reads } = createCache(secrets);
  expect(await cache.refresh(MANY, 0)).toBe(true);
  expect(reads.splice(0)).toEqual(MANY);
  Object.assign(secrets, setAll('new'));
  for (let check = 0; check < 50; check++) {
    await cache.refresh(MANY, 15_000 + check * 5000);
    expect(reads.splice(0)).toHaveLength(20);
  }
  expect(new Set(MANY.map(name => cache.get(name)))).toEqual(new Set(['new']));
  secrets['added'] = 'first';
  expect([await cache.refresh([...MANY, 'added'], 300_000), cache.get('added')]).toEqual([true, 'first']);
});

test('missing Secrets count towards the limit, and a failure ends the reads of a check', async () => {
  const secrets: Record<string, string | Error> = {};
  const { cache, reads } = createCache(secrets);
  await cache.refresh(MANY, 0);
  expect(reads.splice(0)).toHaveLength(20);
  secrets['s20'] = new Error('timeout');
  await cache.refresh(MANY, 5000);
  expect(reads).toEqual(['s20']);
  Object.assign(secrets, setAll('first'));
  expect(await cache.refresh(MANY, 10_000)).toBe(true);
});

test('a new Secret that is missing or forbidden is awaited for two minutes, and then reported', async () => {
  const { cache } = createCache({ forbidden: new Error('forbidden') });
  const names = ['missing', 'forbidden'];
  for (const nowMs of [0, 115_000]) expect(await cache.refresh(names, nowMs)).toBe(false);
  expect(await cache.refresh(names, 120_000)).toBe(true);
  expect(cache.get('missing')).toBeNull();
  expect(() => cache.get('forbidden')).toThrow('forbidden');
});

test('a failure of the API changes no password, and a lasting one is logged once', async () => {
  const secrets: Record<string, string | Error> = { a: 'old' };
  const { cache, warnings } = createCache(secrets);
  await cache.refresh(['a'], 0);
  secrets['a'] = new Error('timeout');
  for (let nowMs = 5000; nowMs < 600_000; nowMs += 5000) {
    expect([await cache.refresh(['a'], nowMs), cache.get('a')]).toEqual([true, 'old']);
    expect(warnings).toHaveLength(nowMs < 135_000 ? 0 : 1);
  }
});

test('a deleted Secret keeps its password for two minutes, in which the Job can replace it', async () => {
  const secrets: Record<string, string> = { a: 'old' };
  const { cache } = createCache(secrets);
  await cache.refresh(['a'], 0);
  delete secrets['a'];
  expect([await cache.refresh(['a'], 15_000), cache.get('a')]).toEqual([true, 'old']);
  expect([await cache.refresh(['a'], 135_000), cache.get('a')]).toEqual([true, null]);
  secrets['a'] = 'new';
  expect([await cache.refresh(['a'], 140_000), cache.get('a')]).toEqual([true, 'new']);
});

test('a role that returns does not get the password that it had', async () => {
  const secrets: Record<string, string> = { a: 'old' };
  const { cache } = createCache(secrets);
  await cache.refresh(['a'], 0);
  await cache.refresh([], 5000);
  delete secrets['a'];
  expect(await cache.refresh(['a'], 10_000)).toBe(false);
});
