import { describe, expect, it } from 'vitest';
import { type LoginProfile, UNKNOWN_LOGIN_PROFILE } from '../../src/pool/login-profile.ts';
import { type ClientIdentity, PoolUserRegistry } from '../../src/pool/pool-users.ts';

const identity = (user: string, key: number): ClientIdentity => ({
  user,
  credential: { kind: 'md5' as const, hash: String(key) },
});
const profile = (change: Partial<LoginProfile> = {}): LoginProfile => ({
  ...UNKNOWN_LOGIN_PROFILE,
  signature: '1',
  ...change,
});

describe('pool users', () => {
  const open = (): { readonly users: PoolUserRegistry; readonly changes: () => number } => {
    let probeId = 0;
    return { users: new PoolUserRegistry(() => ({ probeId: ++probeId, floor: null })), changes: () => probeId };
  };

  it('equivalent logins share one user and create one barrier', () => {
    const { users, changes } = open();
    const first = users.resolve(identity('ann', 1), 'db', new Map(), profile());
    expect(users.resolve(identity('ann', 1), 'db', new Map(), profile())).toBe(first);
    expect(changes()).toBe(1);
  });

  it('a different database, role, fixed parameter or login profile gives a different user', () => {
    const { users, changes } = open();
    const all = [
      users.resolve(identity('ann', 1), 'db', new Map(), profile()),
      users.resolve(identity('ann', 1), 'other', new Map(), profile()),
      users.resolve(identity('bob', 1), 'db', new Map(), profile()),
      users.resolve(identity('ann', 1), 'db', new Map([['log_connections', 'on']]), profile()),
      users.resolve(identity('ann', 1), 'db', new Map(), profile({ signature: '2' })),
    ];
    expect(new Set(all.map(user => user.signature)).size).toBe(5);
    expect(changes()).toBe(5);
  });

  it('clients with an old password get neither the new one nor its connections', () => {
    const { users } = open();
    const before = users.resolve(identity('ann', 1), 'db', new Map(), profile());
    expect(users.resolve(identity('ann', 2), 'db', new Map(), profile()).signature).not.toBe(before.signature);
    expect(before.identity.credential).toMatchObject({ hash: '1' });
  });

  it('the password of a recreated role is not used for clients of the old role', () => {
    const { users } = open();
    const before = users.resolve(identity('ann', 1), 'db', new Map(), profile());
    users.resolve(identity('ann', 2), 'db', new Map(), profile({ signature: '2' }));
    expect(before.identity.credential).toMatchObject({ hash: '1' });
  });

  it('with a login trigger, each client gets its own user', () => {
    const { users } = open();
    const both = [1, 2].map(() =>
      users.resolve(identity('ann', 1), 'db', new Map(), profile({ hasLoginTrigger: true })),
    );
    expect(both.map(user => user.connectionSharing)).toEqual(['dedicated', 'dedicated']);
    expect(both[0]?.signature).not.toBe(both[1]?.signature);
  });
});
