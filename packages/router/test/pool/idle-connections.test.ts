import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { IdleConnections } from '../../src/pool/idle-connections.ts';

const SETTINGS = [{}, {}, {}] as const;

const createConnection = (sequenceOwner: { hasEnded: boolean } | null, nameCount = 0, settings = 0) => ({
  leftovers: { sequenceOwner, customSettingNames: new Set(['a.a', 'a.b'].slice(0, nameCount)) },
  appliedSettings: SETTINGS[settings]!,
});
type Connection = ReturnType<typeof createConnection>;
type Criteria = (connection: Connection) => boolean;

const createIdle = () => new IdleConnections<Connection, Criteria>((connection, criteria) => criteria(connection));
const ANY: Criteria = () => true;

test('a usual checkout looks at one of many connections', () => {
  const idle = createIdle();
  const sessions = Array.from({ length: 100 }, (_, i) => ({ hasEnded: i === 99 }));
  const seen = new Set<Connection>();
  for (const session of sessions)
    idle.add(
      new Proxy(createConnection(session), { get: (target, key) => (seen.add(target), Reflect.get(target, key)) }),
    );
  seen.clear();
  const found = [
    idle.findOwn(ANY, sessions[7]!),
    ...(['unowned', 'owned'] as const).map(among => idle.findBest(ANY, SETTINGS[0], among)),
  ];
  expect(seen.size).toBe(3);
  expect(found.map(each => idle.all.indexOf(each!))).toEqual([7, 99, 0]);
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

test('the choice is that of a full ranking, while connections come and go and sessions end', async () => {
  const step = fc.tuple(
    fc.constantFrom('add', 'add', 'add', 'end', 'unowned', 'owned'),
    fc.nat(9),
    fc.nat(2),
    fc.nat(2),
  );
  const property = fc.property(fc.array(step, { minLength: 60 }), steps => {
    const idle = createIdle();
    const sessions = Array.from({ length: 10 }, () => ({ hasEnded: false }));
    for (const [action, session, nameCount, settings] of steps) {
      if (action === 'add') idle.add(createConnection(sessions[session]!, nameCount, settings));
      else if (action === 'end') sessions[session]!.hasEnded = true;
      else {
        const criteria: Criteria = ({ leftovers }) => leftovers.customSettingNames.size <= nameCount;
        const rank = (each: Connection): number =>
          each.leftovers.customSettingNames.size * 1e6 +
          Number(each.appliedSettings === SETTINGS[settings]) * 1e3 +
          idle.all.indexOf(each) * (action === 'owned' ? -1 : 1);
        const expected = idle.all
          .filter(each => criteria(each) && each.leftovers.sequenceOwner!.hasEnded === (action === 'unowned'))
          .sort((a, b) => rank(a) - rank(b))
          .at(-1);
        expect(idle.findBest(criteria, SETTINGS[settings]!, action)).toBe(expected);
        if (expected !== undefined) idle.remove(expected);
      }
    }
  });
  await fc.assert(property, { seed: 1, numRuns: 300 });
});
