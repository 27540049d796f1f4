import { describe, expect, it } from 'vitest';
import {
  formatAddress,
  type PrimaryState,
  parseAddress,
  parseAddresses,
  parsePatroniMembers,
  parseServerRole,
  type ServerRoleReport,
  TopologyDiscovery,
} from '../../../src/routing/index.ts';

const SERVERS = [parseAddress('a'), parseAddress('b'), parseAddress('c:5433')];
const [A, B, C] = SERVERS.map(formatAddress) as [string, string, string];

const primary = (timeline: number, systemIdentifier: string | null = '7'): ServerRoleReport => ({
  role: 'primary',
  timeline,
  systemIdentifier,
});
const replica = (timeline: number, systemIdentifier: string | null = '7'): ServerRoleReport => ({
  role: 'replica',
  timeline,
  systemIdentifier,
});
const describePrimary = (state: PrimaryState): string =>
  state.kind === 'absent' ? `none: ${state.reason}` : state.server.id;

describe('topology discovery', () => {
  it('lists the primary and the replicas that have reported, and omits unreachable servers', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    expect(describePrimary(discovery.topology.primary)).toBe('none: no server has answered yet');
    discovery.recordReport(A, primary(1));
    discovery.recordReport(B, replica(1));
    discovery.recordReport(C, null);
    expect(describePrimary(discovery.topology.primary)).toBe(A);
    expect(discovery.topology.replicas.map(({ id }) => id)).toEqual([B]);
    expect(discovery.topology.term).toBe(1);
  });

  it('returns false for a report that changes nothing', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    expect(discovery.recordReport(A, primary(1))).toBe(true);
    expect(discovery.recordReport(A, primary(1))).toBe(false);
    expect(discovery.setAddresses(SERVERS)).toBe(false);
  });

  it('starts a new term on promotion, and rejects the old primary when it returns', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    discovery.recordReport(A, primary(1));
    discovery.recordReport(B, replica(1));
    // The old primary has not been reported unreachable yet.
    discovery.recordReport(B, primary(2));
    expect(describePrimary(discovery.topology.primary)).toBe(B);
    expect(discovery.topology.term).toBe(2);
    discovery.recordReport(A, null);
    discovery.recordReport(B, null);
    discovery.recordReport(A, primary(1));
    expect(describePrimary(discovery.topology.primary)).toMatch(
      /^none: a:5432 says that it is one, on timeline 1, but timeline 2/,
    );
    discovery.recordReport(B, primary(2));
    expect(describePrimary(discovery.topology.primary)).toBe(B);
    expect(discovery.topology.term).toBe(2);
  });

  it('keeps the current primary when another server claims the same timeline', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    discovery.recordReport(B, primary(3));
    discovery.recordReport(A, primary(3));
    expect(describePrimary(discovery.topology.primary)).toBe(B);
  });

  it('leaves out replicas of another cluster', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    discovery.recordReport(A, primary(1));
    discovery.recordReport(B, replica(1, '8'));
    discovery.recordReport(C, replica(1, null));
    expect(discovery.topology.replicas.map(({ id }) => id)).toEqual([C]);
  });

  it('forgets a server that is removed from the address list', () => {
    const discovery = new TopologyDiscovery(SERVERS);
    discovery.recordReport(A, primary(1));
    discovery.recordReport(B, replica(1));
    discovery.setAddresses([SERVERS[0] as never]);
    expect(discovery.topology.replicas).toEqual([]);
    discovery.setAddresses(SERVERS);
    expect(discovery.topology.replicas).toEqual([]);
  });
});

describe('parseServerRole', () => {
  it('returns the role, position and timeline', () => {
    expect(parseServerRole(['t', '0/3000060', '2'])).toEqual({ role: 'replica', lsn: 0x3000060n, timeline: 2 });
    expect(parseServerRole(['f', '1/0', '3'])).toEqual({ role: 'primary', lsn: 0x1_0000_0000n, timeline: 3 });
    expect(parseServerRole(['t', '0/3000060', null])).toMatchObject({ timeline: 0 });
    expect(parseServerRole(['t', null, null])).toBeNull();
  });
});

describe('addresses', () => {
  it.each([
    ['db1', { host: 'db1', port: 5432 }],
    ['db1:6543', { host: 'db1', port: 6543 }],
    ['[::1]:6543', { host: '::1', port: 6543 }],
    ['postgres://app:secret@db1:6543/shop?x=1', { host: 'db1', port: 6543 }],
  ])('parses %s', (text, address) => {
    expect(parseAddress(text)).toEqual(address);
  });

  it.each(['', 'db1:', 'db1:0', 'db1:70000', 'db 1', 'a:1:2', 'postgres://a,b/db'])('rejects "%s"', text => {
    expect(() => parseAddress(text)).toThrow(/is not host, host:port/);
  });

  it('removes duplicates from a list', () => {
    expect(parseAddresses('db1, db2:5433,db1:5432').map(formatAddress)).toEqual(['db1:5432', 'db2:5433']);
    expect(() => parseAddresses('db1,,db2')).toThrow(/"" is not/);
  });

  it('parses the members in a Patroni response, and returns none for other bodies', () => {
    const response = {
      members: [{ host: '10.0.0.1', port: 5432 }, { host: '10.0.0.2', port: '5433' }, { name: 'no address' }],
    };
    expect(parsePatroniMembers(response).map(formatAddress)).toEqual(['10.0.0.1:5432', '10.0.0.2:5433']);
    for (const none of [null, [], 'text', {}, { members: 3 }]) expect(parsePatroniMembers(none)).toEqual([]);
  });
});
