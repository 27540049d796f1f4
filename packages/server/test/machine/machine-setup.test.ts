import { chmodSync, mkdirSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { restrictPermissions } from '@understudy/os';
import { describe, expect, test } from 'vitest';
import { parse } from 'yaml';
import { testDirectory } from '../../../store/test/fixture.ts';
import { grantTraverseAccess } from '../../src/cluster-dir/directory-access.ts';
import { generateConfigFiles } from '../../src/machine/config-files.ts';
import { resolveListenAddress } from '../../src/supervisor/listen-address.ts';

/** An account that is neither root nor the user who runs the tests. */
const POSTGRES = { name: 'postgres', uid: 65_533, gid: 65_533 };
const modeOf = (path: string): number => statSync(path).mode & 0o777;

describe('access to the data directory', () => {
  const machine = (beside: string): { above: string; root: string } => {
    const parent = testDirectory();
    chmodSync(parent, 0o755);
    const above = join(parent, 'understudy');
    const root = join(above, 'n1');
    mkdirSync(root, { recursive: true });
    mkdirSync(join(above, beside));
    return { above, root };
  };

  test('a private directory that etcd created is made traversable', async () => {
    const { above, root } = machine('e1');
    chmodSync(root, 0o700);
    chmodSync(above, 0o700);
    expect(await grantTraverseAccess(POSTGRES, root)).toEqual([above, root]);
    expect([above, root].map(modeOf)).toEqual([0o711, 0o711]);
    expect(await grantTraverseAccess(POSTGRES, root)).toEqual([]);
  });

  test('a directory with foreign files is not changed, and the error names it', async () => {
    const { above, root } = machine('letters');
    chmodSync(above, 0o700);
    const refusal = grantTraverseAccess(POSTGRES, root);
    await expect(refusal).rejects.toThrow(UnderstudyError);
    await expect(refusal).rejects.toMatchObject({ code: 'data-unreachable', details: { path: above } });
    expect(modeOf(above)).toBe(0o700);
  });

  test('nothing is changed when PostgreSQL runs as the current user', async () => {
    const { above, root } = machine('e1');
    chmodSync(above, 0o700);
    expect(await grantTraverseAccess(null, root)).toEqual([]);
    expect(modeOf(above)).toBe(0o700);
  });
});

test('modes that Kubernetes widens at each mount are restricted again, and stricter ones are kept', async () => {
  const directory = testDirectory();
  const cases: readonly (readonly [string, number, number, number])[] = [
    ['data', 0o2770, 0o750, 0o750],
    ['private', 0o700, 0o750, 0o700],
    ['world', 0o777, 0o750, 0o750],
  ];
  for (const [name, mode, most, expected] of cases) {
    const path = join(directory, name);
    mkdirSync(path);
    chmodSync(path, mode);
    await restrictPermissions(path, most);
    expect(modeOf(path), name).toBe(expected);
  }
  const key = join(directory, 'machine.key');
  writeFileSync(key, '');
  chmodSync(key, 0o660);
  await restrictPermissions(key, 0o600);
  expect(modeOf(key)).toBe(0o600);
  await restrictPermissions(join(directory, 'nothing'), 0o600);
});

describe('machines with DNS names', () => {
  test.each([
    ['10.0.0.1', [], '10.0.0.1'],
    ['::1', [], '::1'],
    ['localhost', ['127.0.0.1'], 'localhost'],
    // Debian's /etc/hosts.
    ['db1.example', ['127.0.1.1'], '0.0.0.0'],
    ['db1.example', ['10.0.0.1', '127.0.1.1'], '0.0.0.0'],
    ['db1.example', ['10.0.0.1'], 'db1.example'],
    // A pod whose name does not resolve yet.
    ['member-0.members', [], '0.0.0.0'],
  ])('%s, which resolves to %j, listens on %s', async (host, addresses, expected) => {
    expect(await resolveListenAddress(host, async () => addresses)).toBe(expected);
  });

  test('etcd listens on addresses and advertises names', () => {
    const etcd = ['db1.example', '10.0.0.2', '2001:db8::3'];
    const layout = {
      cluster: 'main',
      etcd,
      members: [],
      proxies: [],
      dataDirectory: '/d',
      provider: 'embedded',
    } as const;
    const files = etcd.map(
      address => parse(generateConfigFiles(layout, address).get('etcd.yaml')!) as Record<string, string>,
    );
    expect(files.map(file => file['listen-peer-urls'])).toEqual([
      'https://0.0.0.0:2380',
      'https://10.0.0.2:2380',
      'https://[2001:db8::3]:2380',
    ]);
    expect(files.map(file => file['listen-client-urls'])).toEqual([
      'https://0.0.0.0:2379',
      'https://10.0.0.2:2379',
      'https://[2001:db8::3]:2379',
    ]);
    expect(files[0]!['initial-advertise-peer-urls']).toBe('https://db1.example:2380');
  });
});
