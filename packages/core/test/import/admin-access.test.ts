import { expect, test } from 'vitest';
import type { AccessRule } from '../../src/cluster/access-rules.ts';
import { listMissingAdminRules } from '../../src/import/admin-access.ts';

const OPEN: AccessRule = {
  line: 1,
  type: 'host',
  databases: [{ kind: 'all' }],
  roles: [{ kind: 'all' }],
  address: 'all',
  method: 'scram-sha-256',
  clientCert: null,
};
const [HERE, THERE] = ['127.0.0.1/32', '10.0.0.1/32'] as const;
const ORIGINS = [HERE, THERE].map(network => ({ network, isFrom: (cidr: string) => cidr === network }));
const STAFF = [{ kind: 'group', name: 'staff' }] as const;

test.each<[string, readonly Partial<AccessRule>[], readonly string[]]>([
  ['admit everybody', [{ method: 'md5' }], []],
  ['admit one address', [{ address: HERE }], [THERE]],
  ['reject one address first', [{ address: HERE, method: 'reject' }, {}], [HERE]],
  ['admit one database', [{ databases: [{ kind: 'name', name: 'postgres' }] }], [HERE, THERE]],
  ['need TLS', [{ type: 'hostssl' }], [HERE, THERE]],
  ['need a certificate', [{ type: 'hostssl', clientCert: 'verify-ca' }, {}], [HERE, THERE]],
  ['admit only a group', [{ roles: STAFF }], [HERE, THERE]],
  ['reject a group that may have the superuser', [{ roles: STAFF, method: 'reject' }, {}], [HERE, THERE]],
])('rules that %s get a line for each origin that they keep out', (_, changes, networks) => {
  const rules = changes.map(change => ({ ...OPEN, ...change }));
  expect(listMissingAdminRules(rules, 'admin', ['postgres', 'shop'], ORIGINS)).toEqual(
    networks.map(network => `host all admin ${network} scram-sha-256`),
  );
});
