// Applies changing files beside changes by hand, and checks by real logins that each role can do exactly what the last
// file declares, plus what was granted by hand.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { seededRandom } from '../../../packages/core/test/routing/fixtures.ts';
import { TestCluster } from '../../support/cluster.ts';
import { Applier } from './harness.ts';

const ROUNDS = 10;
const PASSWORDS = ['one', 'two'];

interface User {
  readonly absent?: true;
  readonly login?: boolean;
  readonly passwordFile?: string;
  readonly memberOf?: readonly string[];
}

interface Database {
  readonly owner: string;
  readonly writers: readonly string[];
  readonly readers: readonly string[];
}

interface Table {
  readonly database: string;
  readonly name: string;
  readonly owner: string;
  /** The users that got TRUNCATE by hand, which no file declares. */
  readonly truncaters: Set<string>;
}

let cluster: TestCluster;
let applier: Applier;

beforeAll(async () => {
  cluster = await TestCluster.start({ replicas: 1 });
  applier = new Applier(cluster);
  for (const password of PASSWORDS) applier.write(password, password);
});
afterAll(() => cluster.destroy());

class Scenario {
  readonly log: string[] = [];
  readonly #random: () => number;
  readonly #names: Readonly<Record<'users' | 'groups' | 'owners' | 'databases', readonly string[]>>;
  readonly #users: Record<string, User> = {};
  readonly #databases: Record<string, Database> = {};
  readonly #tables: Table[] = [];

  constructor(seed: number) {
    this.#random = seededRandom(seed);
    const list = (kind: string, length: number) => Array.from({ length }, (_, i) => `${kind}${i}_${seed}`);
    this.#names = {
      users: list('user', 3),
      groups: list('group', 2),
      owners: list('owner', 2),
      databases: list('db', 2),
    };
  }

  #pick<T>(items: readonly T[]): T {
    return items[Math.floor(this.#random() * items.length)]!;
  }

  #some<T>(items: readonly T[], share: number): T[] {
    return items.filter(() => this.#random() < share);
  }

  get #presentUsers(): readonly string[] {
    return this.#names.users.filter(name => !this.#users[name]!.absent);
  }

  /** Returns the next file, in which about half of the entries are new. */
  changeFile(): object {
    const { users, groups, owners, databases } = this.#names;
    for (const name of users.filter(each => !(each in this.#users) || this.#random() < 0.5)) {
      const user = {
        login: this.#random() < 0.9,
        passwordFile: this.#pick(PASSWORDS),
        memberOf: this.#some(groups, 0.4),
      };
      this.#users[name] = this.#random() < 0.15 ? { absent: true } : user;
      if (this.#users[name].absent) for (const { truncaters } of this.#tables) truncaters.delete(name);
    }
    const candidates = [...this.#presentUsers, ...groups];
    for (const name of databases) {
      const last = this.#databases[name];
      const choose = (level: 'writers' | 'readers', share: number): string[] =>
        last && this.#random() < 0.5
          ? last[level].filter(role => candidates.includes(role))
          : this.#some(candidates, share);
      const owner = last && this.#random() < 0.8 ? last.owner : this.#pick(owners);
      this.#databases[name] = { owner, writers: choose('writers', 0.25), readers: choose('readers', 0.4) };
    }
    const others = Object.fromEntries([...groups, ...owners].map(name => [name, { login: false }]));
    const file = { roles: { ...others, ...this.#users }, databases: this.#databases };
    this.log.push(JSON.stringify(file));
    return file;
  }

  async #run(database: string, sql: string): Promise<void> {
    this.log.push(`${database}: ${sql}`);
    await applier.query({ database }, sql);
  }

  /** A migration needs no further `apply`. */
  async migrate(): Promise<void> {
    const database = this.#pick(this.#names.databases);
    const owner = this.#random() < 0.85 ? this.#databases[database]!.owner : 'postgres';
    const schema = this.#pick(['public', `schema${this.#tables.length}`]);
    const name = `${schema}.table${this.#tables.length}`;
    await this.#run(
      database,
      `SET ROLE ${owner}; CREATE SCHEMA IF NOT EXISTS ${schema}; CREATE TABLE ${name} (id serial)`,
    );
    this.#tables.push({ database, name, owner, truncaters: new Set() });
  }

  async changeByHand(): Promise<void> {
    const [user, group] = [this.#pick(this.#presentUsers), this.#pick(this.#names.groups)];
    if (user === undefined) return;
    const { database, name, truncaters } = this.#pick(this.#tables);
    const role = this.#pick([user, group]);
    const sql = this.#pick([
      `ALTER ROLE ${user} ${this.#pick(['LOGIN', 'NOLOGIN'])} PASSWORD 'by hand'`,
      `REVOKE ${group} FROM ${user}`,
      `REVOKE SELECT, INSERT ON ${name} FROM ${role}; REVOKE ALL ON ${name}_id_seq FROM ${role}`,
      `REVOKE CONNECT ON DATABASE ${database} FROM ${role}`,
      `ALTER DEFAULT PRIVILEGES FOR ROLE ${this.#databases[database]!.owner} REVOKE ALL ON TABLES FROM ${role}`,
      `DROP OWNED BY ${user}`,
      ...(name.startsWith('public.') ? [`GRANT TRUNCATE ON ${name} TO ${user}`] : []),
    ]);
    await this.#run(database, sql);
    if (sql.startsWith('GRANT')) truncaters.add(user);
    if (sql.startsWith('DROP'))
      for (const each of this.#tables) if (each.database === database) each.truncaters.delete(user);
  }

  /** Returns what each user can do, and what it should be able to. */
  async compare(): Promise<readonly [actual: string[], expected: string[]]> {
    const [actual, expected]: [string[], string[]] = [[], []];
    for (const [user, { login, passwordFile: password = PASSWORDS[0]!, memberOf = [] }] of Object.entries(this.#users))
      for (const [database, { owner, writers, readers }] of Object.entries(this.#databases)) {
        const isAmong = (roles: readonly string[]): boolean => [user, ...memberOf].some(role => roles.includes(role));
        const [writes, reads] = [isAmong(writers), isAmong([...writers, ...readers])];
        const record = (what: string, isPossible: boolean, isDeclared: boolean): void => {
          if (isPossible) actual.push(`${user} in ${database}: ${what}`);
          if (isDeclared) expected.push(`${user} in ${database}: ${what}`);
        };
        const refuse = ({ code, message }: { code: string; message: string }): null => {
          expect(code, message).toMatch(/^(28|42501)/);
          return null;
        };
        const client = await applier.connect({ user, password, database }).catch(refuse);
        record('login', client !== null, login === true && reads);
        if (client === null) continue;
        const attempts: [string, boolean][] = [
          ['CREATE TABLE own ()', false],
          ['CREATE TEMPORARY TABLE own ()', writes],
        ];
        for (const { name, truncaters, ...table } of this.#tables.filter(each => each.database === database))
          attempts.push(
            [`SELECT FROM ${name}, ${name}_id_seq`, reads && table.owner === owner],
            [`INSERT INTO ${name} DEFAULT VALUES`, writes && table.owner === owner],
            [`DELETE FROM ${name}`, writes && table.owner === owner],
            [`TRUNCATE ${name}`, truncaters.has(user)],
          );
        for (const [sql, isDeclared] of attempts)
          record(sql, (await client.query(sql).catch(refuse)) !== null, isDeclared);
        await client.end();
      }
    return [actual, expected];
  }
}

async function play(seed: number): Promise<void> {
  const scenario = new Scenario(seed);
  const abilities = new Set<string>();
  for (let round = 0; round < ROUNDS; round++) {
    await applier.apply(scenario.changeFile());
    await scenario.migrate();
    const [actual, expected] = await scenario.compare();
    expect(actual, scenario.log.join('\n')).toEqual(expected);
    for (const line of actual) abilities.add(line.split(' ')[3]!);
    for (let i = 0; i < 3; i++) await scenario.changeByHand();
  }
  expect([...abilities]).toEqual(expect.arrayContaining(['login', 'SELECT', 'INSERT']));
}

test('G16: each role can do exactly what was declared, with seed 1', () => play(1));
test.for([2, 3, 4, 5, 6])('the same with seed %i', { tags: ['slow'] }, seed => play(seed));
