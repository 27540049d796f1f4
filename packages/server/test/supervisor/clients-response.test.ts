import { expect, it } from 'vitest';
import { parseClientsResponse } from '../../src/supervisor/proxy-messages.ts';

it('lists the clients of a proxy that reports no transactions', () => {
  const texts = ['clientAddress', 'application', 'role', 'database', 'state', 'stateTag', 'lastRoute', 'statement'];
  const client = {
    ...Object.fromEntries(texts.map(name => [name, ''])),
    id: '1',
    tls: false,
    connectedMs: 0,
    stateAgeMs: 0,
    transactionAgeMs: null,
    waitEvent: null,
    pins: [],
  };
  expect(
    parseClientsResponse({ proxy: 'p1', instance: 'a', workerCount: 1, clients: [client] })?.clients,
  ).toMatchObject([client]);
});
