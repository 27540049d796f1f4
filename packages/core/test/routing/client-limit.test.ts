import { expect, test } from 'vitest';
import { decideAdmission, describeFullRouter, findLargestGroup, groupClients } from '../../src/routing/index.ts';

test.each([
  ['an ordinary role below the limit', { clients: 99, reservedSlots: 0 }, 'admit'],
  ['an ordinary role that calls itself psql', { clients: 100, reservedSlots: 0, application: 'psql' }, 'refuse'],
  ['a leaking superuser within the reserve', { clients: 102, siblings: 102 }, 'admit'],
  ['a leaking superuser beyond it', { siblings: 103 }, 'refuse'],
  ['another application of a superuser', {}, 'rescue'],
  ['a superuser after the limit was lowered', { clients: 5000 }, 'rescue'],
  ['a leak with many names', { rescued: 6 }, 'refuse'],
  ['psql after that leak', { rescued: 6, application: 'psql' }, 'rescue'],
  ['psql when no slot is left', { rescued: 8, application: 'psql' }, 'refuse'],
])('admission of %s', (_, change, expected) => {
  const facts = { clients: 103, maxClients: 100, reservedSlots: 3, application: 'a', siblings: 0, rescued: 0 };
  expect(decideAdmission({ ...facts, ...change })).toBe(expected);
});

/** Each client's number replaces `%`. */
const clients = (length: number, application: string, host = '::1') =>
  Array.from({ length }, (_, i) => ({
    role: 'app',
    application: application.replace('%', `${i}`),
    host: host.replace('%', `${i}`),
  }));

function describeWorkers(...workers: ReturnType<typeof clients>[]) {
  return describeFullRouter({ maxClients: 50, largest: findLargestGroup(workers.flatMap(groupClients))! });
}

test('the largest user is that of all workers together', () => {
  expect(describeWorkers([...clients(20, 'web'), ...clients(15, 'my job')], clients(15, 'my job'))).toMatchObject({
    why: expect.stringContaining('has 30: the role "app" with the application "my job" at ::1'),
    filter: "--role app --application 'my job' --address ::1",
  });
});

test.each([
  ['on many hosts', clients(40, 'job', '10.0.0.%'), '--role app --application job'],
  ['with many names', clients(40, 'job %'), '--role app --address ::1 --idle-for 5min'],
  ['without a name', clients(40, ''), '--role app --address ::1 --idle-for 5min'],
])('the filter for a leak %s spares a healthy application', (_, leak, filter) => {
  expect(describeWorkers([...clients(10, 'web'), ...leak]).filter).toBe(filter);
});

test.each(["'; id", '`id`', '$(id)', '\u001b[2J', 'a\nb', '--all', 'x'.repeat(64)])('the name %j is unsafe', name => {
  const { why, filter } = describeWorkers(clients(50, name));
  expect(why).not.toContain(name);
  expect(filter).not.toContain('--application');
});
