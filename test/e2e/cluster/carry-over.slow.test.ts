// Each thing that PostgreSQL's own tools change without a word is carried over, refused, or named with a repair that
// works: in a major upgrade, and in a logical import.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess, type ProcessResult } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const UPGRADE = ['cluster', 'upgrade', '--postgres', '18', '--yes'];

const ORDINARY = `CREATE ROLE shop; GRANT CREATE ON DATABASE postgres TO shop; GRANT CREATE ON SCHEMA public TO shop;
  SET ROLE shop; CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; RESET ROLE;
  CREATE TABLE a (id serial PRIMARY KEY, email citext); INSERT INTO a (email) VALUES ('Ann'); GRANT ALL ON a TO shop;
  CREATE TABLE b AS SELECT 'ANN'::citext AS email;
  CREATE VIEW grouped AS SELECT email = 'ann' AS is_ann, count(*) FROM a GROUP BY 1 HAVING email = 'ann';
  CREATE TABLE articles (en text, de text, words tsvector GENERATED ALWAYS AS (to_tsvector('simple', en)) STORED);
  INSERT INTO articles VALUES ('We added it', 'Das System');
  CREATE INDEX ON articles USING gin (to_tsvector('simple', de)); CREATE INDEX ON articles USING gin (en gin_trgm_ops);
  ALTER ROLE ALL SET timezone = 'Asia/Tokyo'; ALTER ROLE ALL SET search_path = "$user", "My, app", public;
  ALTER ROLE ALL SET app.note = E'it''s;\\n\\n$$ 100%'`;
const SETTINGS_SQL = 'SELECT setconfig FROM pg_db_role_setting WHERE (setdatabase, setrole) = (0, 0)';

const VIEWS = `CREATE OR REPLACE VIEW joined AS SELECT 1 AS n FROM a JOIN b USING (email) WHERE a.email = 'ann';
  CREATE OR REPLACE VIEW cased AS SELECT 1 AS n FROM a, b WHERE CASE a.email WHEN b.email THEN true END;
  CREATE OR REPLACE VIEW alike AS SELECT 1 AS n FROM a, b WHERE a.email IS NOT DISTINCT FROM b.email`;
const FILL = "UPDATE articles SET plain = to_tsvector('german', de)";
const AFFECTED = `${VIEWS}; CREATE POLICY own ON a USING (nullif(email, 'ann') IS NULL);
  ALTER TABLE articles ADD plain tsvector, ADD generated tsvector GENERATED ALWAYS AS (to_tsvector('german', de)) STORED;
  ${FILL}; CREATE INDEX english ON articles USING gin (to_tsvector('english', en));
  CREATE MATERIALIZED VIEW search AS SELECT to_tsvector('german', de) AS vector FROM articles`;
/** Each finds one row on the original. */
const SEARCHES = [
  'joined',
  'cased',
  'alike',
  "articles WHERE plain @@ plainto_tsquery('german', 'System')",
  "articles WHERE generated @@ plainto_tsquery('german', 'System')",
  "articles WHERE to_tsvector('english', en) @@ plainto_tsquery('english', 'added')",
  "search WHERE vector @@ plainto_tsquery('german', 'System')",
];
const SEARCH_SQL = `SET enable_seqscan = off; SELECT concat(${SEARCHES.map(from => `(SELECT count(*) FROM ${from})`)})`;
const NAMED_BY_BOTH = [
  'column public.articles.plain',
  'policy own on public.a',
  'view public.alike',
  'view public.cased',
  'view public.joined',
];

const listObjects = (file: string): Set<string> => new Set(readFileSync(file, 'utf8').match(/^.*?(?= \(database|:)/gm));

// Each test continues with the state that the previous test left.
describe.runIf(has('micromamba'))('from PostgreSQL 15 to 18', { timeout: 400_000 }, () => {
  let cluster: TestCluster;
  let primaryUrl: string;
  let settings: unknown;

  async function query(sql: string, url = primaryUrl): Promise<unknown> {
    const client = new pg.Client(url);
    await client.connect();
    const results = await client.query({ text: sql, rowMode: 'array' }).finally(() => client.end());
    return [results].flat().at(-1)?.rows[0]?.[0];
  }

  async function createDatabase(name: string, options = ''): Promise<string> {
    await query(`CREATE DATABASE ${name} ${options}`);
    onTestFinished(async () => void (await query(`DROP DATABASE IF EXISTS ${name}`)));
    return Object.assign(new URL(primaryUrl), { pathname: `/${name}` }).href;
  }

  async function importCopy(): Promise<[TestCluster, ProcessResult]> {
    const copy = await TestCluster.prepare();
    onTestFinished(() => copy.destroy());
    return [copy, await copy.up('--from', primaryUrl, '--provider', 'conda', '--postgres', '18', '--replicas', '0')];
  }

  async function expectRefusal(text: string): Promise<void> {
    const { code, stderr } = await cluster.command(...UPGRADE, '--dry-run');
    expect([code, stderr.replaceAll(/\s+/g, ' ')]).toEqual([6, expect.stringContaining(text)]);
  }

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '15', '--replicas', '0'));
    primaryUrl = (await cluster.command('url', '--role', 'primary')).stdout.trim();
    await query(ORDINARY);
    settings = await query(SETTINGS_SQL);
  });
  afterAll(() => cluster.destroy());

  it('an ordinary database gets no warning', async () => {
    expect(await cluster.command(...UPGRADE, '--dry-run')).toMatchObject({
      code: 0,
      stderr: 'Checking and rehearsing…\nnothing was done (--dry-run)\n',
    });
  });

  it('a name that is not UTF-8 does not prevent an upgrade', async () => {
    const url = await createDatabase('legacy', "TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'");
    await query(`DO $$ BEGIN EXECUTE format('CREATE TABLE %I (v tsvector)', E'caf\\xe9'); END $$`, url);
    const result = await cluster.command(...UPGRADE, '--dry-run');
    expect(result).toMatchObject({ code: 0, stderr: expect.stringContaining('.v (database legacy)') });
  });

  it('lexemes are found in composite types, behind functions, and in single partitions', async () => {
    await query(
      `CREATE DOMAIN vector AS tsvector; CREATE TYPE pair AS (v vector[]); CREATE TABLE t (body text, nested pair);
      CREATE FUNCTION typed(text) RETURNS vector IMMUTABLE RETURN to_tsvector('english', $1);
      CREATE FUNCTION words(text) RETURNS text[] IMMUTABLE LANGUAGE sql
        AS $$SELECT tsvector_to_array(to_tsvector('english', $1))$$;
      CREATE INDEX typed ON t USING gin (typed(body)); CREATE INDEX words ON t USING gin (words(body));
      CREATE MATERIALIZED VIEW terms AS SELECT lexeme FROM t, unnest(to_tsvector('english', body));
      CREATE MATERIALIZED VIEW lengths AS SELECT length(body) FROM t;
      CREATE TABLE p (body text, v tsvector) PARTITION BY LIST (body); CREATE TABLE p1 PARTITION OF p DEFAULT;
      CREATE INDEX own ON p1 USING gin (to_tsvector('english', body))`,
      await createDatabase('lexemes'),
    );
    expectSuccess(await cluster.command(...UPGRADE, '--dry-run'));
    expect([...listObjects(join(cluster.data, 'log/upgrade-differences.txt'))].sort()).toEqual([
      'column public.p.v',
      'column public.t.nested',
      'index public.own',
      'index public.typed',
      'index public.words',
      'materialized view public.terms',
    ]);
  });

  it('roles and databases may come and go during a rehearsal, which leaves no outdated list', async () => {
    onTestFinished(async () => void (await query('DROP ROLE late')));
    await createDatabase('dropped');
    const url = await createDatabase('kept');
    const holder = new pg.Client(primaryUrl);
    await holder.connect();
    await holder.query('BEGIN; LOCK b');
    const dryRun = cluster.command(...UPGRADE, '--dry-run');
    await until('a waiting dump', () => query('SELECT 1 FROM pg_locks WHERE NOT granted').then(Boolean), 200_000);
    await query('DROP DATABASE dropped');
    await query('CREATE ROLE late; CREATE SCHEMA AUTHORIZATION late', url);
    await holder.end();
    expect(await dryRun).toMatchObject({ code: 0, stderr: expect.not.stringContaining('Warning') });
    expect(existsSync(join(cluster.data, 'log/upgrade-differences.txt'))).toBe(false);
  });

  it.each([
    ['CREATE VIEW v AS SELECT wal_write FROM pg_stat_wal', 'DROP VIEW v', 'VIEW public.v in the database postgres'],
    ['ALTER ROLE shop SET force_parallel_mode = off', 'ALTER ROLE shop RESET ALL', 'a setting of "shop"'],
    ['ALTER ROLE ALL SET force_parallel_mode = off', 'ALTER ROLE ALL RESET force_parallel_mode', 'ALTER ROLE ALL'],
    ["SELECT pg_replication_origin_create('etl')", "SELECT pg_replication_origin_drop('etl')", 'afterwards: etl'],
  ])('a dry run refuses after %s', async (sql, undo, text) => {
    await query(sql);
    onTestFinished(async () => void (await query(undo)));
    await expectRefusal(text);
  });

  it('an upgrade and an import refuse an interrupted DETACH PARTITION CONCURRENTLY', async () => {
    await query('CREATE TABLE p (i int) PARTITION BY LIST (i); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)');
    const reader = new pg.Client(primaryUrl);
    await reader.connect();
    await reader.query('BEGIN; TABLE p');
    const detach = query('ALTER TABLE p DETACH PARTITION p1 CONCURRENTLY').catch(() => undefined);
    await until('a cancel', () => query('SELECT pg_cancel_backend(pid) FROM pg_locks WHERE NOT granted').then(Boolean));
    await detach.finally(() => reader.end());
    onTestFinished(async () => void (await query('ALTER TABLE p DETACH PARTITION p1 FINALIZE')));
    await expectRefusal('public.p1 of public.p');
    expect((await importCopy())[1]).toMatchObject({ code: 1, stderr: expect.stringContaining('FINALIZE') });
  });

  it('G14: an import keeps the settings of all roles, and names the objects that answer differently', async () => {
    await query(AFFECTED);
    expect(await query(SEARCH_SQL)).toBe('1111111');
    const [copy, result] = await importCopy();
    expectSuccess(result);
    expect(listObjects(join(copy.data, 'import-differences.txt'))).toEqual(
      new Set([...NAMED_BY_BOTH, 'extension citext', 'extension pg_trgm']),
    );
    expect(await query(SETTINGS_SQL, copy.url)).toEqual(settings);
    expect(await query(SEARCH_SQL, copy.url)).toBe('0000111');
    expect(await query(`${VIEWS}; ${FILL}; ${SEARCH_SQL}`, copy.url)).toBe('1111111');
  });

  it("G14: an upgrade also keeps extensions' owners, and its repairs work", async () => {
    const result = await cluster.command(...UPGRADE);
    expectSuccess(result);
    expect(result.stderr).toMatch(/index public.english .* REINDEX.*Converting/s);
    const kept = ['column public.articles.generated', 'column public.search.vector', 'index public.english'];
    expect(listObjects(join(cluster.data, 'log/upgrade-differences.txt'))).toEqual(
      new Set([...NAMED_BY_BOTH, ...kept]),
    );
    expect(await query(SETTINGS_SQL)).toEqual(settings);
    await expect(query('DROP ROLE shop')).rejects.toMatchObject({
      detail: expect.stringContaining('extension pg_trgm'),
    });
    await query('SET ROLE shop; DROP EXTENSION pg_trgm CASCADE');

    expect(await query(SEARCH_SQL)).toBe('0000000');
    await query('REINDEX INDEX CONCURRENTLY english');
    expect(await query(SEARCH_SQL)).toBe('0000010');
    await query(`${VIEWS}; ${FILL}; UPDATE articles SET de = de; REFRESH MATERIALIZED VIEW search`);
    expect(await query(SEARCH_SQL)).toBe('1111111');
  });
});

describe.runIf(has('micromamba'))('from PostgreSQL 17 to 18', { timeout: 400_000 }, () => {
  it("the default locale causes no warning, and a partition's own generation expression does", async () => {
    const cluster = await TestCluster.prepare();
    onTestFinished(() => cluster.destroy());
    expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '17', '--replicas', '0'));
    const client = new pg.Client((await cluster.command('url', '--role', 'primary')).stdout.trim());
    await client.connect();
    await client.query(`${ORDINARY};
      CREATE TABLE p (body text, v tsvector GENERATED ALWAYS AS (to_tsvector('simple', body)) STORED)
        PARTITION BY LIST (body);
      CREATE TABLE p1 PARTITION OF p (v GENERATED ALWAYS AS (to_tsvector('german', body)) STORED) DEFAULT`);
    await client.end();
    expectSuccess(await cluster.command(...UPGRADE, '--dry-run'));
    expect([...listObjects(join(cluster.data, 'log/upgrade-differences.txt'))]).toEqual(['column public.p1.v']);
  });
});
