import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { formatLsn, parseLsn } from '@understudy/core/cluster';
import { WalRecordReader } from '@understudy/core/wal';
import { expect, onTestFinished, test } from 'vitest';
import {
  availableProviders,
  CREDENTIALS,
  connect,
  createSandbox,
  startPrimary,
} from '../../../../test/support/postgres-fixture.ts';

test.each(availableProviders())('last_record_end finds the last complete record at any position (%s)', async kind => {
  const sandbox = await createSandbox(kind);
  onTestFinished(() => sandbox.close());
  const server = await sandbox.member('n1');
  await startPrimary(server);
  const client = await connect(server, 'postgres', CREDENTIALS.superuser, 'understudy_agent');
  onTestFinished(() => client.end());
  const value = async (sql: string): Promise<string> => String(Object.values((await client.query(sql)).rows[0])[0]);
  await client.query("SELECT pg_create_physical_replication_slot('keep', true)");
  const segmentBytes = BigInt(await value("SELECT pg_size_bytes(current_setting('wal_segment_size'))"));
  const emit = (bytes: string): string => `pg_logical_emit_message(true, 't', repeat('x', ${bytes}))`;
  const start = parseLsn(await value(`SELECT ${emit('1')}`));
  // Small records that end at every offset of a page, records of several pages, and one that crosses a segment's end.
  await client.query(`SELECT ${emit('i % 200')} FROM generate_series(1, 20000) i`);
  await client.query(`SELECT ${emit('i * 997')} FROM generate_series(1, 40) i`);
  const crossing = segmentBytes - (parseLsn(await value('SELECT pg_current_wal_insert_lsn()')) % segmentBytes);
  await client.query(`SELECT ${emit(String(crossing - 100_000n > 0n ? crossing - 100_000n : 0n))}`);
  await client.query(`SELECT ${emit('200000')}`);
  const end = parseLsn(await value('SELECT pg_current_wal_flush_lsn()'));

  const ends = [start];
  const reader = new WalRecordReader(start, Number(segmentBytes));
  const directory = join(await value('SHOW data_directory'), 'pg_wal');
  const names = (await readdir(directory)).filter(name => /^[0-9A-F]{24}$/.test(name)).sort();
  for (const name of names) {
    const lsn = (BigInt(`0x${name.slice(8, 16)}`) << 32n) + BigInt(`0x${name.slice(16)}`) * segmentBytes;
    if (lsn + segmentBytes > start && lsn < end)
      for (const { nextLsn } of reader.read(await readFile(join(directory, name)), lsn)) ends.push(nextLsn);
  }
  expect(end / segmentBytes).toBeGreaterThan(start / segmentBytes);
  expect(ends.filter(lsn => lsn % 8192n === 0n)).not.toEqual([]);

  const pageEnds = [];
  for (let lsn = (start / 8192n + 1n) * 8192n; lsn <= end; lsn += 8192n)
    if (lsn < start + 3_600_000n || lsn > end - 250_000n) pageEnds.push(lsn);
  const recordEnds = ends.filter((lsn, i) => i % 97 === 1 && lsn <= end);
  const positions = [...pageEnds, ...recordEnds, ...recordEnds.map(lsn => lsn - 8n)];
  const { rows } = await client.query(
    'SELECT understudy.last_record_end(1, lsn)::text AS lsn FROM unnest($1::pg_lsn[]) AS lsn',
    [positions.map(formatLsn)],
  );
  expect(rows.map(({ lsn }) => parseLsn(lsn))).toEqual(positions.map(at => ends.findLast(lsn => lsn <= at)));
  // A position whose WAL is missing is returned as it is.
  expect(await value("SELECT understudy.last_record_end(1, '9/2000')")).toBe('9/2000');
});
