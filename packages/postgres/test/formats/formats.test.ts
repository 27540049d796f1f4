import { createHash } from 'node:crypto';
import { findAccount } from '@understudy/os';
import { describe, expect, test } from 'vitest';
import { parseProcStat, parsePsOutput } from '../../../os/src/processes.ts';
import { BackupStreamReader, baseBackupCommand } from '../../src/datadir/backup-stream.ts';
import { selectDivergedWalAndHistoryFiles } from '../../src/datadir/diverged-wal.ts';
import { findManifestMismatches, parseManifest } from '../../src/formats/backup-manifest.ts';
import { parseControlFile } from '../../src/formats/control-file.ts';
import { parsePostmasterPidFile } from '../../src/formats/postmaster-pid.ts';
import { parseTimelineHistory } from '../../src/formats/timeline-files.ts';
import { parsePostgresVersion } from '../../src/install/provider.ts';

describe('timeline histories', () => {
  test('are read oldest first, comments skipped', () => {
    const text = '1\t0/3000148\tno recovery target specified\n\n# a comment\n2\t1A/5000000\tbefore 2000-01-01\n';
    expect(parseTimelineHistory(text)).toEqual([
      { timeline: 1, endLsn: 0x3000148n },
      { timeline: 2, endLsn: 0x1a05000000n },
    ]);
  });

  test('are rejected if malformed', () => {
    expect(() => parseTimelineHistory('1\tnowhere\n')).toThrow(RangeError);
  });
});

describe('pg_control', () => {
  const bytes = (version: number, state: number): Buffer => {
    const control = Buffer.alloc(8192);
    control.writeBigUInt64LE(7_345_678_901_234_567_890n, 0);
    control.writeUInt32LE(version, 8);
    control.writeInt32LE(state, 16);
    control.writeBigUInt64LE(0x3000060n, 32);
    control.writeBigUInt64LE(0x3000028n, 40);
    control.writeUInt32LE(3, 48);
    control.writeUInt32LE(2, 52);
    return control;
  };

  test('is read', () => {
    expect(parseControlFile(bytes(1800, 6))).toMatchObject({
      systemId: '7345678901234567890',
      state: 'in-production',
      checkpointLsn: 0x3000060n,
      redoLsn: 0x3000028n,
      timeline: 3,
      requiredStandbySettings: null,
    });
  });

  test('of PostgreSQL 19 has the required standby settings eight bytes later', () => {
    const control = bytes(1905, 6);
    // The fields from wal_level on, as written by initdb 19.0.
    for (const [i, value] of [1, 1, 100, 8, 10, 0, 128].entries()) control.writeInt32LE(value, 180 + 4 * i);
    expect(parseControlFile(control).requiredStandbySettings).toMatchObject({
      max_connections: 100,
      max_wal_senders: 10,
      max_locks_per_transaction: 128,
    });
  });

  test.each([
    ['truncated', Buffer.alloc(20)],
    ['with another byte order', bytes(1800, 6).swap32()],
    ['with an unknown state', bytes(1800, 99)],
  ])('that is %s is rejected', (_, damaged) => {
    expect(() => parseControlFile(damaged)).toThrow(/pg_control is not readable/);
  });
});

describe('a base backup', () => {
  test('from PostgreSQL 15 and later is decoded by message type', () => {
    const reader = new BackupStreamReader(18);
    reader.beginCopy();
    expect(reader.read(Buffer.from('nbase.tar\0\0'))).toEqual({ kind: 'begin', tablespace: null });
    expect(reader.read(Buffer.from('dabc'))).toEqual({ kind: 'archive', data: Buffer.from('abc') });
    expect(reader.read(Buffer.from('p\0\0\0\0\0\0\0\x01'))).toEqual({ kind: 'none' });
    expect(reader.read(Buffer.from('m'))).toEqual({ kind: 'none' });
    expect(reader.read(Buffer.from('d{}'))).toEqual({ kind: 'manifest', data: Buffer.from('{}') });
  });

  test('from PostgreSQL 14 is decoded by its sequence of COPYs', () => {
    const reader = new BackupStreamReader(14);
    const tablespace = { oid: '16384', location: '/mnt/fast' };
    for (const announced of [tablespace, null]) reader.expectArchive(announced);
    expect([reader.beginCopy(), reader.beginCopy()]).toEqual([
      { kind: 'begin', tablespace },
      { kind: 'begin', tablespace: null },
    ]);
    expect(reader.read(Buffer.from('dabc'))).toEqual({ kind: 'archive', data: Buffer.from('dabc') });
    reader.beginCopy();
    expect(reader.read(Buffer.from('{}'))).toEqual({ kind: 'manifest', data: Buffer.from('{}') });
    expect(baseBackupCommand(14)).not.toContain('(');
  });

  test('reports the location of a tablespace, and rejects an unknown message type', () => {
    const reader = new BackupStreamReader(18);
    expect(reader.read(Buffer.from('n16384.tar\0/mnt/fast\0'))).toEqual({
      kind: 'begin',
      tablespace: { oid: '16384', location: '/mnt/fast' },
    });
    expect(() => reader.read(Buffer.from('z'))).toThrow(RangeError);
  });
});

describe('a backup manifest', () => {
  const digest = { size: 3, sha256: 'ab'.repeat(32) };
  const file = {
    Path: 'base/1/2',
    Size: 3,
    'Last-Modified': 'x',
    'Checksum-Algorithm': 'SHA256',
    Checksum: digest.sha256,
  };
  const manifest = (files: readonly object[]): Buffer => {
    const head = `{ "PostgreSQL-Backup-Manifest-Version": 1,\n"Files": ${JSON.stringify(files)},\n`;
    return Buffer.from(`${head}"Manifest-Checksum": "${createHash('sha256').update(head).digest('hex')}"}\n`);
  };

  test('yields the digests, including those of hex-encoded paths', () => {
    const { Path: _, ...encoded } = { ...file, 'Encoded-Path': Buffer.from('base/é').toString('hex') };
    expect([...parseManifest(manifest([file, encoded]))]).toEqual([
      ['base/1/2', digest],
      ['base/é', digest],
    ]);
  });

  test('is rejected if it is modified or truncated', () => {
    const bytes = manifest([file]);
    expect(() => parseManifest(Buffer.from(bytes.toString().replace('"Size":3', '"Size":4')))).toThrow(/checksum/);
    expect(() => parseManifest(bytes.subarray(0, bytes.length - 10))).toThrow(RangeError);
    expect(() => parseManifest(manifest([{ ...file, 'Checksum-Algorithm': 'CRC32C' }]))).toThrow(/SHA256/);
  });

  test('reveals missing, changed and extra files, ignoring WAL', () => {
    const expected = new Map([
      ['a', digest],
      ['b', digest],
      ['c', digest],
    ]);
    const received = new Map([
      ['b', { ...digest, size: 4 }],
      ['c', { ...digest, sha256: '00' }],
      ['d', digest],
      ['pg_wal/x', digest],
    ]);
    expect(findManifestMismatches(expected, received)).toEqual([
      'a: missing',
      'b: 4 bytes instead of 3',
      'c: its checksum is wrong',
      'd: not in the manifest',
    ]);
    expect(findManifestMismatches(expected, expected)).toEqual([]);
  });
});

describe('processes', () => {
  test('parses /proc stat with any program name, and skips zombies', () => {
    const tail = `1 ${Array.from({ length: 17 }, (_, i) => i).join(' ')} 4242 0`;
    expect(parseProcStat(`77 (a) b (c) S ${tail}`)).toEqual({
      pid: 77,
      parentPid: 1,
      command: 'a) b (c',
      startedAt: '4242',
    });
    expect(parseProcStat(`77 (postgres) Z ${tail}`)).toBeNull();
    expect(parseProcStat('')).toBeNull();
  });

  test('parses the output of ps', () => {
    const text =
      '  501     1 S    Mon Nov  2 10:00:00 2026 postgres\n  502   501 Z    Mon Nov 22 10:00:01 2026 (postgres)\n';
    expect(parsePsOutput(text)).toEqual([
      { pid: 501, parentPid: 1, command: 'postgres', startedAt: 'Mon Nov  2 10:00:00 2026' },
    ]);
  });

  test('parses a partly written postmaster.pid', () => {
    expect(parsePostmasterPidFile('')).toBeNull();
    expect(parsePostmasterPidFile('12\n/data\n')).toEqual({
      pid: 12,
      dataDirectory: '/data',
      port: null,
      socketDirectory: null,
      status: null,
    });
    expect(parsePostmasterPidFile('12\n/data\n1700000000\n5433\n\n127.0.0.1\n  1 2\nready   \n')).toEqual({
      pid: 12,
      dataDirectory: '/data',
      port: 5433,
      socketDirectory: null,
      status: 'ready',
    });
  });
});

test('parses the version output of release, distribution and beta builds', () => {
  expect(parsePostgresVersion('postgres (PostgreSQL) 18.4\n')).toEqual({ major: 18, text: '18.4' });
  expect(parsePostgresVersion('postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n')).toEqual({
    major: 15,
    text: '15.18 (Debian 15.18-0+deb12u1)',
  });
  expect(parsePostgresVersion('postgres (PostgreSQL) 19beta2\n')).toEqual({ major: 19, text: '19beta2' });
  expect(parsePostgresVersion('psql (PostgreSQL) 18.4\n')).toBeNull();
});

test('finds accounts by exact name', () => {
  const passwd = 'root:x:0:0::/root:/bin/sh\npostgresql:x:7:8::/:\npostgres:x:101:104:PostgreSQL:/var:/bin/bash\n';
  expect(findAccount(passwd, 'postgres')).toEqual({ name: 'postgres', uid: 101, gid: 104 });
  expect(findAccount(passwd, 'nobody')).toBeNull();
});

test('diverged WAL is every segment from the fork on, on this and earlier timelines', () => {
  const names = [
    '000000010000000000000002',
    '000000010000000000000003',
    '000000010000000100000000',
    '000000020000000000000003',
    '00000002.history',
    'archive_status',
  ];
  expect(selectDivergedWalAndHistoryFiles(names, 1, 0x3000148n, 16 << 20)).toEqual([
    '000000010000000000000003',
    '000000010000000100000000',
    '00000002.history',
  ]);
  expect(selectDivergedWalAndHistoryFiles(names, 1, 0xc00148n, 4 << 20)).toEqual(
    selectDivergedWalAndHistoryFiles(names, 1, 0x3000148n, 16 << 20),
  );
});
