// The checks of `doctor --production`. Each is a row of docs/operating/production.md.

import { pluralize } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import type { MemberSetting, ResourceUsageResponse, SettingsResponse, StatusDocument } from '../../api/types.ts';
import { listDifferingSettings } from '../output/settings-view.ts';
import { type DoctorResult, failedResult, passedResult, warningResult } from './check.ts';

/** What `doctor` has observed of a running cluster. Null means that the request failed. */
export interface ProductionFacts {
  readonly status: StatusDocument;
  readonly usage: ResourceUsageResponse | null;
  readonly settings: SettingsResponse;
  readonly hasAccessRules: boolean;
  readonly routerOffersTls: boolean | null;
  readonly isReadableWithoutToken: boolean;
  /** The provider of the member on this machine. Null if the cluster was addressed with --url. */
  readonly provider: string | null;
}

type Check = (facts: ProductionFacts) => DoctorResult;

const checkHealth: Check = ({ status, usage }) => {
  const warnings = usage?.warnings.map(({ message }) => message) ?? ['The use of disks and connections is unknown.'];
  if (status.verdict !== 'healthy' || status.paused)
    return failedResult('health', status.summary, 'See `understudy status`.');
  return warnings.length > 0
    ? warningResult('health', warnings.join(' '), 'See `understudy status`.')
    : passedResult('health', 'healthy, without alarms or warnings');
};

const checkMachines: Check = ({ status, usage }) => {
  const machines = new Set(status.members.map(({ host }) => (isLoopback(host) ? 'localhost' : host))).size;
  const placement = `${pluralize(status.members.length, 'member')} on ${pluralize(machines, 'machine')}`;
  if (usage === null)
    return failedResult(
      'machines',
      `${placement}, but the state of etcd is unknown`,
      'Run this again, or see `understudy machine status`.',
    );
  const etcdNodes = usage.etcd.filter(({ role }) => role !== 'none').length;
  const message = `${placement}, ${pluralize(etcdNodes, 'working etcd node')}`;
  if (machines >= 3 && etcdNodes >= 3) return passedResult('machines', message);
  if (machines >= 3 && usage.etcd.length >= 3)
    return failedResult('machines', message, 'Bring back the etcd nodes that do not answer.');
  const action = 'Use three machines, each with a member and an etcd node: see `understudy init --help`.';
  return (machines === 1 || etcdNodes < 3 ? failedResult : warningResult)('machines', message, action);
};

const checkDurability: Check = ({ status: { durability }, settings: { processes } }) => {
  if (durability.mode !== 'quorum' || !durability.protected)
    return failedResult(
      'durability',
      'a failover can lose acknowledged writes',
      durability.doubt === undefined
        ? 'Set `durability: quorum`, and keep a replica running.'
        : `See \`understudy status\`: ${durability.doubt}.`,
    );
  const message = `each commit is on ${durability.acks + 1} servers`;
  return Object.values(processes).some(({ values }) => values['whenAlone']?.value === 'continue')
    ? warningResult(
        'durability',
        `${message}, but with whenAlone: continue a primary that has lost all standbys acknowledges commits alone`,
        'Run `understudy config set whenAlone auto`.',
      )
    : passedResult('durability', message);
};

const checkBackups: Check = ({ status: { archive } }) => {
  if (archive === undefined)
    return failedResult('backups', 'there is no archive', 'Set `backups.to` to a bucket or another machine.');
  if (archive.lastBackupAtMs === null)
    return failedResult('backups', 'no base backup has been found in the archive yet', 'See `understudy status`.');
  return archive.provenAtMs === null
    ? warningResult(
        'backups',
        'no test restore has succeeded yet',
        'Wait for the first one, which follows the first backup.',
      )
    : passedResult('backups', `a test restore succeeded at ${new Date(archive.provenAtMs).toISOString()}`);
};

const checkProvider: Check = ({ provider }) => {
  if (provider === null)
    return warningResult('provider', 'not checked with --url', 'Run this command on each machine, with --data.');
  return provider === 'embedded'
    ? failedResult(
        'provider',
        "PostgreSQL is a third party's build from npm, with OpenSSL 1.1",
        'Set `provider: system` or `provider: conda`.',
      )
    : passedResult('provider', provider);
};

const checkTls: Check = ({ status, routerOffersTls }) => {
  const { host, hostname } = new URL(status.endpoints.router);
  if (routerOffersTls === null) return failedResult('tls', `the router at ${host} does not respond`, 'Start a proxy.');
  if (routerOffersTls) return passedResult('tls', `the router at ${host} offers TLS`);
  return isLoopback(hostname)
    ? passedResult('tls', 'not needed on a loopback address')
    : failedResult('tls', `the router at ${host} offers no TLS`, 'Set `tls.mode: require`.');
};

const checkAccessRules: Check = ({ hasAccessRules }) =>
  hasAccessRules
    ? passedResult('access', 'the cluster has access rules')
    : warningResult(
        'access',
        'every role may log in from anywhere',
        'Limit that with `understudy config access set FILE`.',
      );

const checkDashboard: Check = ({ status, isReadableWithoutToken }) =>
  isReadableWithoutToken && !isLoopback(new URL(status.endpoints.http).hostname)
    ? warningResult('dashboard', 'anybody who reaches the API can read status and events', 'Set `httpReads: auto`.')
    : passedResult('dashboard', 'reading needs the token, or a login on this machine');

const checkSettings: Check = ({ status, settings }) => {
  if (status.settingsWarning)
    return warningResult('settings', status.settingsWarning, 'See `understudy config get NAME`.');
  const all = settings.members.flatMap(member => member.settings ?? []);
  const matters = (name: string): boolean =>
    all.some(each => each.name === name && (each.isPendingRestart || each.affectsResults));
  // PostgreSQL itself does not flag a limit that the agent has raised on the command line.
  const pending = status.members.flatMap(({ pendingRestart = [] }) => pendingRestart);
  const names = [...new Set([...listDifferingSettings(settings).filter(matters), ...pending])];
  return names.length > 0
    ? warningResult('settings', `these differ or await a restart: ${names.join(', ')}`, 'See `understudy config diff`.')
    : passIfAllMembersAnswered('settings', settings.members, 'the members agree, and none awaits a restart');
};

const checkStatistics: Check = ({ settings: { members } }) => {
  const isLoaded = ({ name, value }: MemberSetting): boolean =>
    name === 'shared_preload_libraries' && value.includes('pg_stat_statements');
  return members.some(({ settings }) => settings !== null && !settings.some(isLoaded))
    ? warningResult(
        'statistics',
        'slow statements cannot be found afterwards',
        'Run `understudy extension add pg_stat_statements`.',
      )
    : passIfAllMembersAnswered('statistics', members, 'pg_stat_statements is loaded on every member');
};

function passIfAllMembersAnswered(name: string, members: SettingsResponse['members'], message: string): DoctorResult {
  const silent = members.filter(({ settings }) => settings === null).map(({ id }) => id);
  return silent.length === 0
    ? passedResult(name, message)
    : warningResult(name, `not checked on ${silent.join(', ')}, which did not answer`, 'See `understudy status`.');
}

const CHECKS: readonly Check[] = [
  checkHealth,
  checkMachines,
  checkDurability,
  checkBackups,
  checkProvider,
  checkTls,
  checkAccessRules,
  checkDashboard,
  checkSettings,
  checkStatistics,
];

export const checkProductionReadiness = (facts: ProductionFacts): readonly DoctorResult[] =>
  CHECKS.map(check => check(facts));
