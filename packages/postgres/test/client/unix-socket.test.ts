import { expect, test } from 'vitest';
import { formatSocketDirectories, isSocketFile, socketDirectory, socketPath } from '../../src/client/unix-socket.ts';

test('the socket is in the member directory', () => {
  expect(socketPath('/data/members/n1', 5433)).toBe('/data/members/n1/.s.PGSQL.5433');
});

test('there is no socket if its path would be too long', () => {
  const longest = `/${'d'.repeat(103 - '//.s.PGSQL.65535'.length)}`;
  expect(socketDirectory(longest)).toBe(longest);
  expect(socketDirectory(`${longest}d`)).toBeNull();
  expect(socketPath(`/${'ü'.repeat(60)}`, 5433)).toBeNull();
});

test('unix_socket_directories has one entry per directory, whatever characters it contains', () => {
  expect(formatSocketDirectories(['/a, b/"c"'])).toBe('"/a, b/""c"""');
  expect(formatSocketDirectories(['/a', '/var/run/postgresql'])).toBe('"/a", "/var/run/postgresql"');
  expect(formatSocketDirectories([])).toBe('');
});

test('recognizes only socket files and their lock files', () => {
  expect(['.s.PGSQL.5433', '.s.PGSQL.5433.lock', '.s.PGSQL.', 'promise.json', 'x.s.PGSQL.1'].map(isSocketFile)).toEqual(
    [true, true, false, false, false],
  );
});
