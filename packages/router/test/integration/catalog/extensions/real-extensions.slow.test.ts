// Tests routing and failover with every contrib module, PostGIS, HypoPG and pgvector installed. docs/extensions.md
// reports the results.

import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { failOverTo, sleepOnlyOn, waitForSleepingQueries } from '../../../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyOn,
  startTestCluster,
} from '../../../../../../test/support/proxy-fixture.ts';
import { DEBIAN_BIN, has } from '../../../../../../test/support/requirements.ts';
import { until } from '../../../../../../test/support/wait.ts';
import { define, routeOf, valueOf } from './routes.ts';

const lines = (text: string): string[] => text.trim().split(/\n\s*/);

const CONTRIB =
  `adminpack amcheck autoinc bloom btree_gin btree_gist citext cube dblink dict_int dict_xsyn earthdistance
  file_fdw fuzzystrmatch hstore insert_username intagg intarray isn lo ltree moddatetime old_snapshot pageinspect
  pg_buffercache pg_freespacemap pg_logicalinspect pg_prewarm pg_stat_statements pg_surgery pg_trgm pg_visibility
  pg_walinspect pgcrypto pgrowlocks pgstattuple postgres_fdw refint seg sslinfo tablefunc tcn tsm_system_rows
  tsm_system_time unaccent uuid-ossp xml2`.split(/\s+/);

const CONTRIB_TABLES = `
  CREATE TABLE plain (id int PRIMARY KEY, name text); INSERT INTO plain VALUES (1, 'a');
  CREATE TABLE doc (id int, title text, mail citext, c cube, e earth, h hstore, tags int[], book isbn13, blob lo,
    path ltree, s seg, during tsrange);
  INSERT INTO doc VALUES (1, 'word', 'A@b', '(1)', ll_to_earth(1, 1), 'a=>1', '{1}', '978-0-393-04002-9', 1, 'a.b', '1..2');
  CREATE INDEX ON doc USING bloom (id, title); CREATE INDEX ON doc USING gin (id, title gin_trgm_ops, h, tags gin__int_ops);
  CREATE INDEX ON doc USING gist (id, c, path, s, during)`;

const CONTRIB_READS = lines(`
  SELECT 1
  SELECT name || '!', count(*) FROM plain WHERE id = 1 AND name::varchar LIKE 'a%' AND id + 1 > 0 GROUP BY 1
  SELECT * FROM doc WHERE id = 1 AND title = 'word' ORDER BY id <-> 5
  SELECT max(mail), max(replace(mail, 'a', 'b')), max(strpos(mail, 'a')) FROM doc WHERE mail = 'a@B' AND regexp_match(mail, 'a') IS NOT NULL
  SELECT cube_dim(c) FROM doc WHERE c @> cube(1) ORDER BY c <-> '(2)'
  SELECT earth_distance(e, ll_to_earth(2, 2)), point(1, 1) <@> point(2, 2) FROM doc WHERE earth_box(ll_to_earth(1, 1), 9) @> e
  SELECT ts_lexize('intdict', '12345678'), ts_lexize('xsyn', 'a'), unaccent('é')
  SELECT levenshtein(title, 'ward'), soundex(title), dmetaphone(title) FROM doc
  SELECT h -> 'a', h['a'], h::jsonb, akeys(h), (each(h)).key FROM doc WHERE h ? 'a'
  SELECT int_array_enum(int_array_aggregate(id)) FROM doc
  SELECT sort(tags), uniq(tags) FROM doc WHERE tags @@ '1|2' AND tags && '{1}'
  SELECT is_valid(book), book::ean13, lo_oid(blob) FROM doc WHERE book = '978-0-393-04002-9'
  SELECT nlevel(path), subpath(path, 1) FROM doc WHERE path <@ 'a' AND path ~ 'a.*'
  SELECT similarity(title, 'ward'), show_trgm(title), show_limit() FROM doc WHERE title % 'word' ORDER BY title <-> 'w'
  SELECT digest(title, 'sha1'), crypt(title, gen_salt('md5')), pgp_sym_decrypt(pgp_sym_encrypt(title, 'k'), 'k') FROM doc
  SELECT gen_random_uuid(), gen_random_bytes(4), uuid_generate_v4(), uuid_generate_v5(uuid_ns_url(), 'a')
  SELECT seg_center(s) FROM doc WHERE s && '1..3'
  SELECT * FROM normal_rand(2, 0, 1)
  SELECT * FROM doc TABLESAMPLE system_rows (1), plain TABLESAMPLE system_time (10)
  SELECT xpath_string('<a>b</a>', '/a')`);

const POSTGIS_TABLES = `
  CREATE TABLE place (id int, g geometry(Point, 4326), geo geography, r raster);
  INSERT INTO place SELECT 1, g, g, st_addband(st_makeemptyraster(2, 2, 0, 2, 1, -1, 0, 0, 4326), '8BUI'::text, 1) FROM st_point(1, 1, 4326) g;
  CREATE INDEX ON place USING gist (g); CREATE INDEX ON place USING brin (g); CREATE INDEX ON place USING spgist (geo);
  CREATE VIEW near AS SELECT id, st_srid(g) FROM place WHERE st_dwithin(geo, 'POINT(1 1)', 10);
  CREATE FUNCTION nearest(to_point geometry) RETURNS int STABLE LANGUAGE sql AS 
    'SELECT id FROM place WHERE st_srid(g) = st_srid(to_point) ORDER BY st_simplify(g, 1) <-> to_point LIMIT 1';
  SELECT topology.createtopology('map', 4326); CREATE TABLE parcel (id int);
  SELECT topology.addtopogeometrycolumn('map', 'public', 'parcel', 'shape', 'POINT')`;

const POSTGIS_READS = lines(`
  SELECT * FROM place, near
  SELECT nearest(st_point(1, 1, 4326))
  SELECT id FROM place WHERE st_dwithin(g, st_setsrid(st_makepoint(1, 1), 4326), 1) AND g && st_makeenvelope(0, 0, 2, 2, 4326)
  SELECT st_distance(geo, 'SRID=4326;POINT(2 2)'::geography), st_area(st_buffer(g::geography, 5)) FROM place ORDER BY g <-> 'SRID=4326;POINT(0 0)'::geometry
  SELECT st_srid(g), geometrytype(g), st_geometrytype(g), st_simplify(g, 0.1), st_astext(g), g::text, g::jsonb FROM place
  SELECT st_asgeojson(p.*), st_asgeojson(st_transform(g, 3857)), st_asewkb(g), st_summary(g) FROM (SELECT id, g FROM place) p
  SELECT st_union(g), st_collect(g), st_extent(g), st_makeline(g), st_clusterwithin(g, 1) FROM place
  SELECT st_asmvt(t) FROM (SELECT st_asmvtgeom(st_transform(g, 3857), st_tileenvelope(0, 0, 0)) FROM place) t
  SELECT st_intersection(a.g, b.g), st_equals(a.g, b.g), (st_dump(a.g)).geom FROM place a JOIN place b ON st_intersects(a.g, b.g) AND st_contains(a.g, b.g)
  SELECT st_clusterkmeans(g, 1) OVER (), st_clusterdbscan(g, 1, 1) OVER (), st_generatepoints(st_buffer(g, 1), 2) FROM place
  SELECT st_value(r, g), st_summarystats(r), st_width(r), st_srid(r), st_clip(r, st_buffer(g, 1)), st_rotation(r) FROM place WHERE st_intersects(r, g)
  SELECT * FROM spatial_ref_sys WHERE srid = 4326
  SELECT * FROM topology.topology, map.node, map.edge
  SELECT postgis_version(), postgis_lib_version(), st_srid(st_geomfromtext('POINT(1 1)', 4326))`);

const VECTOR_TABLES = `
  CREATE TABLE item (id int, v vector(2), h halfvec(2), s sparsevec(2));
  INSERT INTO item SELECT i, v, v, v FROM generate_series(1, 300) i, CAST(ARRAY[i, i] AS vector) v;
  CREATE INDEX ON item USING hnsw (v vector_l2_ops); CREATE INDEX ON item USING ivfflat (h halfvec_l2_ops) WITH (lists = 3)`;

const VECTOR_READS = lines(`
  SELECT id, 1 - (v <=> '[1,2]'), v <#> '[1,2]', s <+> s FROM item WHERE id = 1 ORDER BY v <-> '[1,2]' LIMIT 5
  SELECT avg(v), sum(h), max(vector_dims(v)), max(l2_norm(h)), max(binary_quantize(v) <~> B'01') FROM item`);

let fixture: ProxyFixture;

/** Starts a cluster whose one database has all of contrib and the given extensions, and tests the given reads. */
function testInstallation(getBin: () => string | undefined, extensions: string[], tables: string, reads: string[]) {
  beforeAll(async () => {
    fixture = await startProxyOn(await startTestCluster(2, {}, getBin()), { holdTimeoutMs: 60_000 });
    const rows = await sql(fixture.primary, 'SELECT name FROM pg_available_extensions');
    const available = new Set(rows.map(row => row['name']));
    // Some modules exist only in some versions of PostgreSQL.
    const names = [...CONTRIB.filter(name => available.has(name)), ...extensions];
    await define(
      fixture,
      `${names.map(name => `CREATE EXTENSION IF NOT EXISTS "${name}" CASCADE`).join(';')}; ${CONTRIB_TABLES}; ${tables};
       CREATE ROLE app LOGIN PASSWORD 'pw'; GRANT ALL ON ALL TABLES IN SCHEMA public TO app`,
    );
  });
  afterAll(() => fixture?.close());

  test.each([...CONTRIB_READS, ...reads])('a replica runs %s', async text => {
    const c = await connectClient(fixture);
    expect(await routeOf(c, text)).toBe('replica');
    await c.end();
  });

  test('DDL does not pin its session', async () => {
    const c = await connectClient(fixture);
    await c.query('CREATE TABLE made (id int PRIMARY KEY, c cube); ALTER TABLE made ADD name text; ANALYZE made');
    await until('a replica answers', async () => (await routeOf(c, 'TABLE made')) === 'replica');
  });

  test("isn's weak mode stays with its session", async () => {
    const [mine, other] = [await connectClient(fixture), await connectClient(fixture)];
    await mine.query('SELECT isn_weak(true)');
    expect(await valueOf(mine, "SELECT '978-0-393-04002-1'::isbn13")).toBe('978-0-393-04002-9!');
    expect(await valueOf(other, 'SELECT isn_weak()')).toBe(false);
  });
}

/** This test ends the first primary, so it must be the last of its group. */
function testFailover(write: string, unverifiableWrite?: string): void {
  test('an open transaction and a running write continue after a failover', async () => {
    await define(fixture, '');
    const c = await connectClient(fixture);
    for (const text of ['BEGIN', "UPDATE plain SET name = 'b' WHERE id = 1", write]) await c.query(text);
    const other = await connectClient(fixture);
    if (unverifiableWrite) for (const text of ['BEGIN', unverifiableWrite]) await other.query(text);
    // PostGIS has rewrite rules, which must not keep the router from tracking the commit of a simple query.
    const autocommit = (await connectClient(fixture)).query(
      `INSERT INTO plain SELECT 2, 'c' FROM ${sleepOnlyOn(fixture.primary)}`,
    );
    await waitForSleepingQueries([fixture.primary]);
    const [n2, n3] = fixture.replicas as [TestMember, TestMember];
    await fixture.primary.server.fence();
    await failOverTo(fixture, n2, n3);
    await Promise.all([c.query('COMMIT'), autocommit]);
    expect(await sql(n2, 'SELECT name FROM plain ORDER BY id')).toEqual([{ name: 'b' }, { name: 'c' }]);
    if (unverifiableWrite)
      await expect(other.query('COMMIT')).rejects.toMatchObject({
        code: '40001',
        detail: expect.stringContaining('might store other values'),
      });
  });
}

describe('contrib', () => {
  testInstallation(() => undefined, [], '', []);
  testFailover("UPDATE doc SET h = h || 'b=>2', title = gen_random_uuid() WHERE path <@ 'a' AND mail = 'a@b'");
});

describe.runIf(has('postgresql-15', 'postgis', 'hypopg'))('PostGIS and HypoPG', () => {
  const extensions = ['postgis', 'postgis_raster', 'postgis_sfcgal', 'postgis_topology', 'hypopg'];
  testInstallation(() => DEBIAN_BIN, extensions, POSTGIS_TABLES, POSTGIS_READS);

  test('the primary reads a column of a topology, whose cast runs dynamic SQL', async () => {
    const c = await connectClient(fixture);
    expect(await routeOf(c, 'SELECT st_astext(shape) FROM parcel')).toMatch(/^n1.*topology\.geometry\(\)/);
  });

  test('only its own session sees a hypothetical index', async () => {
    await define(fixture, 'CREATE TABLE big AS SELECT generate_series(1, 10000) AS id; ANALYZE big');
    const mine = await connectClient(fixture);
    await mine.query("SELECT hypopg_create_index('CREATE INDEX ON big (id)')");
    await mine.query('DISCARD ALL');
    expect(await valueOf(mine, 'EXPLAIN SELECT * FROM big WHERE id = 5')).toMatch(/^Index/);
    await mine.end();
    expect(await valueOf(await connectClient(fixture), 'SELECT count(*) FROM hypopg_list_indexes')).toBe('0');
  });

  // One overload of st_srid reads topology.topology.
  testFailover(
    'UPDATE place SET g = st_point(2, 2, 4326) WHERE st_dwithin(g, st_point(1, 1, 4326), 1)',
    'INSERT INTO place (id) VALUES (st_srid(st_point(1, 1)))',
  );
});

describe.runIf(has('postgresql-15', 'hll', 'orafce', 'pgrouting', 'pgq', 'plpython3u'))(
  'misleading declarations',
  () => {
    beforeAll(async () => {
      fixture = await startProxyOn(await startTestCluster(1, {}, DEBIAN_BIN), {});
      await define(
        fixture,
        `CREATE EXTENSION hll; CREATE EXTENSION orafce; CREATE EXTENSION pgrouting CASCADE; CREATE EXTENSION pgq;
       CREATE EXTENSION plpython3u; SELECT pgq.create_queue('mail');
       CREATE FUNCTION rate() RETURNS int LANGUAGE plpython3u AS 'return 20  # our rate'`,
      );
    });
    afterAll(() => fixture?.close());

    test.each([
      ['SELECT hll_set_defaults(8, 5, 0, 1)', 'SELECT hll_log2m(hll_empty())'],
      ['SELECT dbms_random.seed(7)', "SELECT dbms_random.string('U', 20)"],
    ])('%s holds for its session and for no other', async (setter, read) => {
      const [mine, other] = [await connectClient(fixture), await connectClient(fixture)];
      const direct = await connectClient(fixture, { port: fixture.primary.spec.settings.port });
      for (const c of [mine, direct]) await c.query(setter);
      const expected = await valueOf(direct, read);
      expect(await valueOf(other, read)).not.toBe(expected);
      expect(await valueOf(mine, `/* understudy:primary */ ${read}`)).toBe(expected);
    });

    test.each([
      "SELECT version(), random(), e.value FROM json_each('{}') e",
      "SELECT * FROM pgr_dijkstra('SELECT 1 AS id, 1 AS source, 2 AS target, 1.0 AS cost', 1, 2)",
      "SELECT pgq.insert_event('mail', 'a', 'b')",
      'SELECT rate()',
      'CREATE TABLE drawn (r float DEFAULT random())',
      'CREATE DOMAIN chance AS float DEFAULT random()',
      'CREATE TABLE sampled AS SELECT random()',
      'BEGIN; CREATE TABLE altered (); ALTER TABLE altered ADD r float DEFAULT random(); COMMIT',
    ])('%s does not pin its session', async text => {
      const c = await connectClient(fixture);
      await c.query(text);
      expect(await routeOf(c, 'SELECT 1')).toBe('replica');
    });
  },
);

describe.runIf(has('micromamba'))('pgvector', () => {
  let directory: string;
  beforeAll(() => {
    directory = mkdtempSync(join(tmpdir(), 'pgvector-'));
    chmodSync(directory, 0o755);
    const packages = ['postgresql=18', 'pgvector'];
    execFileSync('micromamba', ['create', '-qy', '-p', join(directory, 'env'), '-c', 'conda-forge', ...packages]);
  }, 600_000);
  afterAll(() => rmSync(directory, { recursive: true, force: true }));
  testInstallation(() => join(directory, 'env/bin'), ['vector'], VECTOR_TABLES, VECTOR_READS);

  test('the settings are known after a search on another connection', async () => {
    const c = await connectClient(await startExtraProxy(fixture, {}), { user: 'app', password: 'pw' });
    await until(
      'a replica searches',
      async () => (await routeOf(c, "SELECT FROM item ORDER BY v <-> '[1,1]'")) === 'replica',
    );
    expect(await valueOf(c, "SELECT setting FROM pg_settings WHERE name = 'hnsw.ef_search'")).toBe('40');
  });

  test.each([
    ['hnsw.ef_search', 'v', [7, 9], 40],
    ['ivfflat.probes', 'h', [2, 3], 1],
  ])('each client searches with its own %s', async (setting, column, values, byDefault) => {
    const search = `SELECT count(*) || ' ' || current_setting('${setting}')
      FROM (SELECT FROM item ORDER BY ${column} <-> '[1,1]' LIMIT 300) found`;
    const runAs = async (port: number, value: number | null): Promise<unknown> => {
      const c = await connectClient(fixture, { port, user: 'app', password: 'pw' });
      const notices: unknown[] = [];
      c.on('notice', ({ message }) => notices.push(message));
      await c.query('SET enable_seqscan = off');
      if (value !== null) await c.query(`SET ${setting} = ${value}`);
      const result = await valueOf(c, search);
      if (port === fixture.port) expect(await routeOf(c, search)).toBe('replica');
      await c.end();
      return [result, notices];
    };
    for (const value of [...values, null, ...values]) {
      const expected = await runAs(fixture.primary.spec.settings.port, value);
      expect(expected).toEqual([expect.stringMatching(` ${value ?? byDefault}$`), []]);
      expect(await runAs(fixture.port, value)).toEqual(expected);
    }
  });

  testFailover("INSERT INTO item (id, v) VALUES (0, '[0,0]')");
});
