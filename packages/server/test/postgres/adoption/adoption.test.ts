import { DEFAULT_SETTINGS, renderDefaultsConf } from '@understudy/postgres/config';
import { expect, test } from 'vitest';
import { renderAutoConfForUnmanagedServer } from '../../../../postgres/src/config/auto-conf.ts';
import { parsePostmasterOptions } from '../../../../postgres/src/config/command-line.ts';
import { withManagedBlock, withoutManagedBlock } from '../../../../postgres/src/config/managed-block.ts';
import { ISOLATED_REPLICATION_SETTINGS, renderUnderstudyConf } from '../../../../postgres/src/config/settings.ts';
import { managedHbaLines } from '../../../../postgres/src/config/settings-files.ts';
import { removeManagedIncludes } from '../../../../postgres/src/instance/unmanage.ts';
import { parseSystemdService } from '../../../src/agent/actions/release-check.ts';

test('a managed block can be added, replaced, and removed without a trace', () => {
  for (const text of ['', 'port = 5432\n', 'port = 5432', '# a\n\n\nb\n']) {
    const once = withManagedBlock(text, 'end', 'why', ['include = x']);
    expect(withManagedBlock(once, 'end', 'why', ['include = x'])).toBe(once);
    expect(withManagedBlock(once, 'end', 'why', ['include = y'])).toContain('include = y');
    expect(withoutManagedBlock(once)).toBe(text === '' || text.endsWith('\n') ? text : `${text}\n`);
    const front = withManagedBlock(text, 'front', 'why', ['host all']);
    expect(front.startsWith('# >>> Understudy: why\nhost all\n# <<< Understudy\n')).toBe(true);
    expect(withoutManagedBlock(front)).toBe(text);
  }
});

test('a released server keeps its running settings and gets its original ones back, except for replication settings', () => {
  const now = "# written by ALTER SYSTEM\nwork_mem = '9MB'\nmax_wal_senders = '5'\n";
  const before =
    "wal_keep_size = '1GB'\nwork_mem = '1MB'\nprimary_conninfo = 'host=old'\nsynchronous_standby_names = 'r1'\n";
  const settings = new Map([
    ['max_wal_senders', '32'],
    ['primary_conninfo', "host='new' password='it''s'"],
  ]);
  expect(renderAutoConfForUnmanagedServer(now, before, settings)).toBe(
    "# written by ALTER SYSTEM\nwork_mem = '9MB'\nwal_keep_size = '1GB'\nmax_wal_senders = '32'\nprimary_conninfo = 'host=''new'' password=''it''''s'''\n",
  );
  const again = renderAutoConfForUnmanagedServer(
    renderAutoConfForUnmanagedServer(now, before, settings),
    before,
    settings,
  );
  expect(again).toBe(renderAutoConfForUnmanagedServer(now, before, settings));
});

test('an adopted server keeps its listen addresses, its higher limits and its own defaults', () => {
  const adopted = {
    listenAddresses: '*',
    socketDirectories: ['/run/postgresql'],
    maxWalSenders: 50,
    maxReplicationSlots: 4,
  };
  const settings = { ...DEFAULT_SETTINGS, port: 5432, operatorSettings: { work_mem: '5MB' }, adopted };
  const text = renderUnderstudyConf(15, settings, ISOLATED_REPLICATION_SETTINGS, '/pass');
  for (const line of [
    "listen_addresses = '*'",
    "max_wal_senders = '50'",
    "max_replication_slots = '32'",
    "restore_command = ''",
  ])
    expect(text.split('\n')).toContain(line);
  expect(renderDefaultsConf(settings).split('\n').slice(1)).toEqual([
    "max_slot_wal_keep_size = '4096MB'",
    "work_mem = '5MB'",
    '',
  ]);
});

test('releasing a server that Understudy created inlines the defaults into postgresql.conf', () => {
  const made =
    "port = 1\n\n# Added by Understudy: x\ninclude = 'understudy-defaults.conf'\ninclude_if_exists = 'user.conf'\ninclude = 'understudy.conf'\n";
  const plain = removeManagedIncludes(made, "max_connections = '200'\n");
  expect(plain).toBe("port = 1\n\nmax_connections = '200'\ninclude_if_exists = 'user.conf'\n");
  expect(removeManagedIncludes(plain, '')).toBe(plain);
});

test("managed HBA rules match only Understudy's roles", () => {
  const roles = ['understudy_replication', 'understudy', 'understudy_router'];
  for (const replicationAuth of ['password', 'certificate'] as const) {
    for (const line of managedHbaLines({ replicationAuth, roles }))
      expect(line.split(/ +/)[2]).toMatch(/^understudy[a-z_,]*$/);
  }
});

test("finds the systemd unit in a process's cgroup file", () => {
  expect(parseSystemdService('0::/system.slice/understudy-member.service\n')).toBe('understudy-member.service');
  expect(parseSystemdService('0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n')).toBe(
    'postgresql@15-main.service',
  );
  expect(parseSystemdService('12:pids:/x.service\n1:name=systemd:/system.slice/a.service/sub\n')).toBe('a.service');
  expect(parseSystemdService('0::/user.slice/user-0.slice/session-1.scope\n')).toBeNull();
  expect(
    parseSystemdService('0::/user.slice/user-1000.slice/user@1000.service/app.slice/vte-spawn-1.scope\n'),
  ).toBeNull();
  expect(parseSystemdService('')).toBeNull();
});

test('the lines after a begin marker are kept if the end marker is missing', () => {
  const damaged = '# >>> Understudy: why\nhost ours\nhost theirs\n';
  expect(withoutManagedBlock(damaged)).toBe('host ours\nhost theirs\n');
  expect(withoutManagedBlock(`${damaged}${withManagedBlock('', 'end', 'why', ['new'])}`)).toBe(
    'host ours\nhost theirs\n',
  );
});

test('settings are read from postmaster.opts in all three spellings', () => {
  const text = '/bin/postgres "-D" "/a=b" "-c" "TimeZone=UTC" "--search-path="$user", app" "-capp.x=1"\n';
  expect(Object.fromEntries(parsePostmasterOptions(text))).toEqual({
    timezone: 'UTC',
    search_path: '"$user", app',
    'app.x': '1',
  });
});
