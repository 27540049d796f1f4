import { describe, expect, test } from 'vitest';
import {
  deriveStateChangeEvents,
  formatSourceAddress,
  formatSourceHosts,
  formatStandbyLeaderApplicationName,
  parseAnyApplicationName,
  parseReplicaApplicationName,
  parseSourceConninfo,
  standbyClusterSlotName,
} from '../../src/cluster/index.ts';
import { parseJsonWithLsns, stringifyWithLsns } from '../../src/cluster/state-json.ts';
import { parseClusterState } from '../../src/schemas/state-schema.ts';
import { buildState } from '../failover/view-builder.ts';

const parsed = (text: string) => {
  const result = parseSourceConninfo(text);
  if (!result.ok) throw new Error(result.reason);
  return result.source;
};
const parseError = (text: string): string | null => {
  const result = parseSourceConninfo(text);
  return result.ok ? null : result.reason;
};

describe('the source connection string', () => {
  test('takes one port for all hosts, or one for each', () => {
    expect(parsed('host=10.1.0.1,10.1.0.2 port=5433')).toEqual({
      hosts: [
        { host: '10.1.0.1', port: 5433 },
        { host: '10.1.0.2', port: 5433 },
      ],
      user: null,
      tls: null,
    });
    expect(parsed('host=a,b port=1,2').hosts).toEqual([
      { host: 'a', port: 1 },
      { host: 'b', port: 2 },
    ]);
    expect(parsed('host=a').hosts).toEqual([{ host: 'a', port: 5432 }]);
    expect(parsed("  user = 'o\\'neill'   host='a'  ")).toMatchObject({
      user: "o'neill",
      hosts: [{ host: 'a', port: 5432 }],
    });
  });

  test('takes TLS options', () => {
    expect(parsed('host=a sslmode=verify-full sslrootcert=/ca.crt sslcert=/m.crt sslkey=/m.key').tls).toEqual({
      mode: 'verify-full',
      rootCert: '/ca.crt',
      cert: '/m.crt',
      key: '/m.key',
    });
    expect(parsed('host=a sslmode=disable').tls).toMatchObject({ mode: 'disable' });
  });

  test.each([
    ['', 'must be a connection string'],
    ['10.1.0.1', 'must be a connection string'],
    ['host=a, b', 'must be a connection string'],
    ['port=5432', 'must name one host or more'],
    ['host=a,,b', 'must name one host or more'],
    ['host=/var/run', 'must name one host or more'],
    ['host=a,b port=1,2,3', 'must name one port, or as many as hosts'],
    ['host=a port=0', 'ports from 1 to 65535'],
    ['host=a,a', 'must not name a server twice'],
    [`host=${Array.from({ length: 17 }, (_, i) => `h${i}`).join(',')}`, 'must not name more than 16 hosts'],
    ['host=a password=secret', 'must not hold a password'],
    ['host=a dbname=x', 'must not set dbname'],
    ['host=a sslmode=prefer', 'sslmode must be one of'],
    ['host=a sslmode=verify-ca', 'must name sslrootcert'],
    ['host=a sslrootcert=/ca.crt', 'must say sslmode'],
    ['host=a sslmode=require sslcert=/m.crt', 'must name both sslcert and sslkey'],
  ])('rejects %j', (text, why) => expect(parseError(text)).toContain(why));

  test('is formatted for display', () => {
    expect(formatSourceAddress({ host: '::1', port: 1 })).toBe('[::1]:1');
    expect(formatSourceHosts(parsed('host=a,b'))).toBe('a:5432, b:5432');
  });
});

test('the source cannot mistake a standby leader for one of its own members', () => {
  const name = formatStandbyLeaderApplicationName('n1', 7);
  expect(parseReplicaApplicationName(name)).toBeNull();
  expect(parseAnyApplicationName(name)).toEqual({ id: 'n1', term: 7, upstream: 'source' });
  // The prefix must differ from that of member slots, because the source drops member slots that it does not recognize.
  expect(standbyClusterSlotName('eu-west')).toBe('standby_eu_west');
});

test('the state preserves the source, and a state from an older release has none', () => {
  const standby = { source: parsed('host=a sslmode=disable'), sinceMs: 5 };
  const state = buildState({ standby });
  expect(parseClusterState(parseJsonWithLsns(stringifyWithLsns(state)))).toEqual(state);
  expect(parseClusterState(buildState()).standby ?? null).toBeNull();
});

test('a leader change, a promotion and a demotion each produce an event', () => {
  const cause = { by: 'n1', atMs: 0, reason: 'so', inputs: {} };
  const before = buildState({ standby: { source: parsed('host=a'), sinceMs: 0 } });
  const kinds = (a: Parameters<typeof deriveStateChangeEvents>[0], b: typeof a) =>
    deriveStateChangeEvents(a, b, cause).map(({ kind }) => kind);
  expect(kinds(before, { ...before, rule: { ...before.rule!, term: 8, primary: 'n2', cohort: [], acks: 0 } })).toEqual([
    'standby-leader-changed',
  ]);
  // No member is ever the primary of the term that a promotion inserts.
  expect(kinds(before, { ...before, standby: null, rule: { ...before.rule!, term: 8 } })).toEqual(['cluster-promoted']);
  expect(kinds(buildState(), before)).toEqual(['cluster-demoted']);
});
