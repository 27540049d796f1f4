import { expect, test } from 'vitest';
import type { ClusterState, SourceConfiguration } from '../../src/cluster/index.ts';
import type { ObservedSourceCluster } from '../../src/failover/index.ts';
import { followSourceConfiguration } from '../../src/failover/standby/configuration.ts';
import { buildView, replica, report } from './view-builder.ts';

const PRIMARY = { host: 'a.test', port: 5432 };
const RULES = 'host all intern all reject\n';
const OF_REPLICA: SourceConfiguration = { accessRules: null, settings: {}, resultSettings: {}, isPartial: false };
const OF_PRIMARY = { ...OF_REPLICA, accessRules: RULES, primaryAddress: 'a.test:5432' };
const faults = [{ ...PRIMARY, code: 'unreachable', why: 'refused' }] as const;

function follow(text: string | null, observed: Partial<ObservedSourceCluster>): ClusterState {
  const source = { hosts: [PRIMARY], user: null, tls: null };
  const view = buildView({
    self: 'n1',
    state: { access: { version: 1, text }, standby: { source, sinceMs: 0, sourceConfiguration: OF_PRIMARY } },
    reports: [report('n1', replica())],
    local: { sourceCluster: { systemId: '42', servers: [], faults: [], ...observed } },
  });
  const action = followSourceConfiguration(view)[0]?.action;
  return action?.kind === 'change-store' ? action.nextState : view.state;
}

test("a standby cluster returns to the source's rules while the source is down", () => {
  expect(follow(null, { faults }).access?.text).toBe(RULES);
});

test("a surviving replica's configuration does not replace that of the source's primary", () => {
  expect(follow(RULES, { faults, configuration: OF_REPLICA }).access?.text).toBe(RULES);
});

test('the configuration of a new primary, or of a demoted one, is followed', () => {
  const configuration = { ...OF_REPLICA, primaryAddress: 'b.test:5432' };
  expect(follow(RULES, { faults, configuration }).access?.text).toBeNull();
  expect(follow(RULES, { configuration: OF_REPLICA }).access?.text).toBeNull();
});
