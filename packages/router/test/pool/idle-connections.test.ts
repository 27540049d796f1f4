import fc from 'fast-check';
import { expect, test } from 'vitest';
import { IdleConnections } from '../../src/pool/idle-connections.ts';

const SETTINGS = [{}, {}, {}] as const;

const createConnection = (sequenceOwner: { hasEnded: boolean } | null, nameCount = 0, settings = 0) => ({
  leftovers: { sequenceOwner, customSettingNames: new Set(['a.a', 'a.b'].slice(0, nameCount)) },
  appliedSettings: SETTINGS[settings]!,
});
type Connection = ReturnType<typeof createConnection>;
type Criteria = (connection: Connection) => boolean;

const createIdle = (user = { endedClientCount: 0 }) =>
  new IdleConnections<Connection, Criteria>(user, (connection, criteria) => criteria(connection));
const ANY: Criteria = () => true;

test('a usual checkout looks at one of many connections', () => {
  const idle = createIdle();
  const sessions = Array.from({ length: 100 }, () => ({ hasEnded: false }));
  const seen = new Set<Connection>();
  for (const session of sessions)
    idle.add(
      new Proxy(createConnection(session), { get: (target, key) => (seen.add(target), Reflect.get(target, key)) }),
    );
  seen.clear();
  const found = [idle.findOwn(ANY, sessions[7]!), idle.findBest(ANY, SETTINGS[0], 'newest')];
  expect(seen.size).toBe(2);
  expect(found.map(each => idle.all.indexOf(each!))).toEqual([7, 99]);
});

test("a session's connection is not its own while it is busy, unacceptable or has another owner", () => {
  const idle = createIdle();
  const session = { hasEnded: false };
  const connection = createConnection(session);
  idle.add(connection);
  expect(idle.findOwn(() => false, session)).toBeUndefined();
  idle.remove(connection);
  expect(idle.findOwn(ANY, session)).toBeUndefined();
  connection.leftovers.sequenceOwner = { hasEnded: false };
  idle.add(connection);
  expect(idle.findOwn(ANY, session)).toBeUndefined();
});

test('the choice is that of a full ranking, while connections come and go and sessions end', () => {
  const step = fc.tuple(
    fc.constantFrom('add', 'add', 'add', 'end', 'newest', 'oldest'),
    fc.nat(9),
    fc.nat(2),
    fc.nat(2),
  );
  const property = fc.property(fc.array(step, { minLength: 60 }), steps => {
    const user = { endedClientCount: 0 };
    const idle = createIdle(user);
    const sessions = Array.from({ length: 10 }, () => ({ hasEnded: false }));
    for (const [action, session, nameCount, settings] of steps) {
      if (action === 'add') idle.add(createConnection(sessions[session]!, nameCount, settings));
      else if (action === 'end') {
        sessions[session]!.hasEnded = true;
        user.endedClientCount += 1;
      } else {
        const criteria: Criteria = ({ leftovers }) => leftovers.customSettingNames.size <= nameCount;
        const rank = (each: Connection): number => {
          const isFree = each.leftovers.sequenceOwner!.hasEnded;
          const last =
            action === 'oldest' && !isFree
              ? -idle.all.indexOf(each)
              : Number(each.appliedSettings === SETTINGS[settings]);
          return each.leftovers.customSettingNames.size * 1e6 + Number(isFree) * 1e3 + last;
        };
        const expected = idle.all
          .filter(criteria)
          .sort((a, b) => rank(a) - rank(b))
          .at(-1);
        expect(idle.findBest(criteria, SETTINGS[settings]!, action)).toBe(expected);
        if (expected !== undefined) idle.remove(expected);
      }
    }
  });
  fc.assert(property, { numRuns: 300 });
});
