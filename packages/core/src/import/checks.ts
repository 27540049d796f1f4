// Checks whether a running PostgreSQL server can become a cluster member, and lists what the adoption will change.
// `understudy cluster adopt` shows the results, and refuses to continue if any result has level `stop`.
//
// The membership checks read `state.rule`, the record that names the primary of the current term (election epoch).
// `rule.established` is true once enough synchronous standbys have caught up with that primary.

import { type ClusterState, formatLsn, isWalAncestor } from '../cluster/index.ts';
import {
  blockingResult,
  type CheckResult,
  formatNameList,
  informationalResult,
  passedResult,
  sortBySeverity,
  warningResult,
} from './check-result.ts';
import type { InspectedServer, PlannedServerSetup, PrimaryProbeResult } from './inspected-server.ts';

export interface AdoptionInputs {
  readonly server: InspectedServer;
  readonly options: PlannedServerSetup;
  /** The cluster state in the store, or null if the store is empty. */
  readonly state: ClusterState | null;
  /**
   * The system identifier and WAL position that the cluster's primary returned, or null if it was not queried. Only
   * used when the server is a replica.
   */
  readonly clusterPrimary: PrimaryProbeResult | null;
}

/** Runs all adoption checks and returns their results, most severe first. */
export function checkAdoption(inputs: AdoptionInputs): readonly CheckResult[] {
  const checks = [
    ...checkClusterMembership(inputs),
    ...checkBinariesAndDataDirectory(inputs),
    ...checkOtherManagementTools(inputs),
    ...checkAccessAndConfig(inputs),
    ...checkReplicationSettings(inputs),
    ...checkRolesSlotsAndArchiving(inputs),
    ...checkOverriddenSettings(inputs),
  ];
  return sortBySeverity(checks);
}

function checkClusterMembership(inputs: AdoptionInputs): readonly CheckResult[] {
  return inputs.server.replication.kind === 'primary' ? checkPrimaryMembership(inputs) : checkReplicaMembership(inputs);
}

function checkPrimaryMembership({ server, options, state }: AdoptionInputs): readonly CheckResult[] {
  const { systemId, replication } = server;
  const primaryRoleResult = passedResult(
    `It is a primary on timeline ${replication.timeline}, system identifier ${systemId}.`,
  );
  if (state === null || isClusterNoLongerManaged(state)) return [primaryRoleResult];
  const { rule } = state;
  if (rule === null) {
    const otherMembers = Object.keys(state.members).filter(id => id !== options.member);
    if (otherMembers.length === 0 && (state.proposal === null || state.proposal.by === options.member))
      return [primaryRoleResult];
    return [
      blockingResult(
        `Members ${Object.keys(state.members).join(', ')} have started to create a new cluster in this etcd.`,
        'Stop their services, and choose another `cluster` name in all files, or remove the keys of this one from etcd.',
      ),
    ];
  }
  if (state.systemId !== systemId) return [systemIdMismatchResult(server, state)];
  if (rule.primary !== options.member)
    return [
      blockingResult(
        `${rule.primary} is the primary of this cluster, and this server is a primary, too.`,
        `Two primaries diverge. Stop the one that you do not want to keep; as a standby of ${rule.primary} (pg_rewind, or a new copy) it can be adopted.`,
      ),
    ];
  if (rule.timeline !== replication.timeline)
    return [
      blockingResult(
        `The cluster knows ${options.member} on timeline ${rule.timeline}, and it writes timeline ${replication.timeline}.`,
        'Something else has promoted it. Find that tool and disable it.',
      ),
    ];
  return [primaryRoleResult, passedResult('The cluster knows it as its primary already.')];
}

/** True once `understudy cluster release` has begun to take the cluster out of Understudy's management. */
function isClusterNoLongerManaged(state: ClusterState): boolean {
  return state.released != null;
}

function checkReplicaMembership({ server, options, state, clusterPrimary }: AdoptionInputs): readonly CheckResult[] {
  const rule = state === null || isClusterNoLongerManaged(state) ? null : state.rule;
  const adoptPrimaryFirst = 'Adopt the primary first, on its machine, and start its service.';
  if (state === null || rule === null)
    return [blockingResult('This server is a replica, and there is no cluster in etcd yet.', adoptPrimaryFirst)];
  if (state.systemId !== server.systemId) return [systemIdMismatchResult(server, state)];
  if (rule.primary === options.member)
    return [
      blockingResult(
        `The cluster knows ${options.member} as its primary, and this server is a replica.`,
        'Give this member another name.',
      ),
    ];
  const highestTerm = Math.max(state.proposal?.term ?? 0, rule.term);
  if (options.promisedTerm > highestTerm)
    return [
      blockingResult(
        `${options.member} has seen a later failover or switchover than this cluster has on record.`,
        'Its directory belongs to another cluster: choose another `data` in its file.',
      ),
    ];
  // An election is in progress. A member that has voted in it must accept no more WAL from the primary of an earlier
  // term. This server therefore cannot be given an upstream until the new primary is known.
  if (highestTerm > rule.term || !rule.established)
    return [
      blockingResult(
        'A failover or switchover is in progress.',
        'Run the same command again when `understudy status` names a primary.',
      ),
    ];
  if (clusterPrimary === null || clusterPrimary.kind === 'unreachable')
    return [
      blockingResult(
        `${rule.primary} does not accept replication connections: ${clusterPrimary?.reason ?? 'it was not asked'}.`,
        `Start the service of ${rule.primary}, and check that its address and port can be reached from here.`,
      ),
    ];
  return [
    passedResult(`It is a replica, system identifier ${server.systemId}.`),
    ...checkTimelineHistory(server, rule.primary, clusterPrimary),
  ];
}

function checkTimelineHistory(
  server: InspectedServer,
  primary: string,
  clusterPrimary: Extract<PrimaryProbeResult, { kind: 'reachable' }>,
): readonly CheckResult[] {
  const { replication } = server;
  if (replication.kind !== 'replica') return [];
  if (clusterPrimary.systemId !== server.systemId)
    return [
      blockingResult(
        `${primary} has the system identifier ${clusterPrimary.systemId}, this server ${server.systemId}.`,
        'They are not copies of the same database.',
      ),
    ];
  const walEnd = replication.walEnd;
  if (walEnd === null)
    return [
      blockingResult(
        'Where its WAL ends is not known: it is still replaying what it has.',
        'Wait until it has, and run the same command again.',
      ),
    ];
  // The replica may have streamed more WAL since the primary reported its position. A replica that appears to be ahead
  // on the same timeline has therefore not diverged.
  const primaryEnd =
    walEnd.timeline === clusterPrimary.walEnd.timeline && walEnd.lsn > clusterPrimary.walEnd.lsn
      ? { ...clusterPrimary.walEnd, lsn: walEnd.lsn }
      : clusterPrimary.walEnd;
  if (!isWalAncestor(walEnd, primaryEnd))
    return [
      blockingResult(
        `Its WAL ends at ${formatLsn(walEnd.lsn)} on timeline ${walEnd.timeline}, which is not part of the history of ${primary} (timeline ${clusterPrimary.walEnd.timeline}).`,
        'It cannot follow as it is. Stop it, move its data away, and start the service of this member: that takes a new copy.',
      ),
    ];
  const streamingResult = replication.isStreaming
    ? passedResult('It streams.')
    : warningResult(
        'It does not stream now.',
        'It will stream from the primary if that still has the WAL it needs; else the service takes a new copy.',
      );
  return [passedResult(`All its WAL is part of the history of ${primary}.`), streamingResult];
}

function systemIdMismatchResult({ systemId }: InspectedServer, state: ClusterState): CheckResult {
  return blockingResult(
    `etcd holds the cluster ${state.name} with the system identifier ${state.systemId}; this server has ${systemId}.`,
    'They are not copies of the same database. Choose another `cluster` name for this one.',
  );
}

function checkBinariesAndDataDirectory({ server, options }: AdoptionInputs): readonly CheckResult[] {
  const checks: CheckResult[] = [];
  if (server.major !== options.binaries.major)
    checks.push(
      blockingResult(
        `It is PostgreSQL ${server.version}, and the programs in ${options.binaries.directory} are PostgreSQL ${options.binaries.version}.`,
        `Use the programs of PostgreSQL ${server.major}: provider: system, binDir: /usr/lib/postgresql/${server.major}/bin.`,
      ),
    );
  else checks.push(passedResult(`PostgreSQL ${server.version}; the programs in ${options.binaries.directory} fit.`));
  if (server.owner.uid !== options.osAccount.uid)
    checks.push(
      blockingResult(
        `Its data belongs to the account ${server.owner.name}, and Understudy would run it as ${options.osAccount.name}.`,
        `Run Understudy as ${server.owner.name}, or as root where that account is named postgres.`,
      ),
    );
  if (!options.canEnterDirectory)
    checks.push(
      blockingResult(
        `The account ${options.osAccount.name} cannot enter ${options.directory}, where the member keeps what its server reads.`,
        'Choose another `data` in the file, or let others pass through the directories above it (chmod o+x).',
      ),
    );
  if (server.settings['wal_log_hints'] !== 'on' && server.settings['data_checksums'] !== 'on')
    checks.push(
      informationalResult(
        'wal_log_hints is off, and there are no checksums: until the next restart it cannot be rewound, only copied again.',
        '`understudy cluster restart`, once all members have joined.',
      ),
    );
  if (server.isMountPoint)
    checks.push(
      warningResult(
        `${server.dataDirectory} is a mount point: it cannot be renamed, so that neither a rewind nor a new copy of this member is possible.`,
        'Move the data one directory down at the next opportunity.',
      ),
    );
  return checks;
}

function checkOtherManagementTools({ server }: AdoptionInputs): readonly CheckResult[] {
  const checks: CheckResult[] = [];
  if (server.patroniSessionCount > 0)
    checks.push(
      blockingResult(
        'Patroni runs this server.',
        'Pause it (`patronictl pause --wait`), then stop it on every node (`systemctl disable --now patroni`): PostgreSQL goes on. Then run the same command again.',
      ),
    );
  if (server.settings['promote_trigger_file'])
    checks.push(blockingResult('promote_trigger_file is set: something else may promote it.', 'Clear it, and reload.'));
  if (server.autoStartFile !== null)
    checks.push(informationalResult(`${server.autoStartFile} makes Debian start it at boot. That will be disabled.`));
  return checks;
}

function checkAccessAndConfig({ server, options }: AdoptionInputs): readonly CheckResult[] {
  const checks: CheckResult[] = [];
  if (server.unreachableReason !== null)
    checks.push(
      blockingResult(
        `It cannot be reached at ${options.host}:${options.port}: ${server.unreachableReason}.`,
        `The settings host and memberPort must match where it listens (listen_addresses = '${server.settings['listen_addresses']}', port = ${server.settings['port']}).`,
      ),
    );
  else if (server.settings['port'] !== String(options.port))
    checks.push(
      blockingResult(
        `It listens on port ${server.settings['port']}, and memberPort is ${options.port}.`,
        'Correct memberPort.',
      ),
    );
  const role = options.superuserRole;
  if (server.superuserState === 'another-password')
    checks.push(
      informationalResult(`The role ${role} has a password of its own, and keeps it: \`understudy url\` shows none.`),
    );
  if (server.superuserState === 'not-superuser')
    checks.push(
      blockingResult(
        `The role ${role} exists, but is not a superuser.`,
        'Name another one: "superuserRole" in secrets.json, on all machines.',
      ),
    );
  for (const error of server.configErrors)
    checks.push(
      blockingResult(
        `Its configuration has an error: ${error}.`,
        'Correct it: until then, PostgreSQL cannot reload its configuration.',
      ),
    );
  return checks;
}

function checkReplicationSettings({ server, options }: AdoptionInputs): readonly CheckResult[] {
  const { settings, replication } = server;
  const checks: CheckResult[] = [];
  if (settings['wal_level'] === 'minimal')
    checks.push(
      blockingResult('wal_level is minimal: replicas cannot stream from it.', 'Set it to replica, and restart.'),
    );
  if (replication.kind === 'replica' && settings['hot_standby'] === 'off')
    checks.push(
      blockingResult('hot_standby is off: the replica accepts no connections.', 'Set it to on, and restart.'),
    );
  if (settings['fsync'] === 'off') checks.push(warningResult('fsync was off: it is set to on.'));
  const senderCount = replication.kind === 'primary' ? replication.senders.length : 0;
  const minimums: readonly (readonly [string, number])[] = [
    ['max_wal_senders', senderCount + 4],
    ['max_replication_slots', server.slots.length + 3],
  ];
  for (const [name, needed] of minimums) {
    if (Number(settings[name]) < needed)
      checks.push(
        blockingResult(
          `${name} is ${settings[name]}: there is no room for what Understudy needs (${needed}).`,
          'Raise it, and restart.',
        ),
      );
  }
  const delayMs = Number(settings['recovery_min_apply_delay'] ?? 0);
  if (replication.kind === 'replica' && delayMs > 0 !== options.isDelayedReplica)
    checks.push(
      blockingResult(
        `Its recovery_min_apply_delay is ${delayMs} ms, and the file ${options.isDelayedReplica ? 'makes it a delayed replica' : 'says nothing of a delay'}.`,
        'Say the same in `applyDelayMs` of its file.',
      ),
    );
  if (options.isDelayedReplica && replication.kind === 'primary')
    checks.push(blockingResult('applyDelayMs is set, and this is the primary.', 'Take it out of the file.'));
  return checks;
}

function checkRolesSlotsAndArchiving({ server }: AdoptionInputs): readonly CheckResult[] {
  const { settings, slots } = server;
  const checks: CheckResult[] = [];
  const logicalSlots = slots.filter(slot => slot.kind === 'logical' && !slot.failover).map(slot => slot.name);
  if (logicalSlots.length > 0)
    checks.push(
      warningResult(
        `Logical slots that a failover would lose: ${formatNameList(logicalSlots)}.`,
        server.major >= 17
          ? 'Understudy makes each a failover slot when it is idle, or when its consumer connects through the router.'
          : 'A switchover keeps them. In a failover, only PostgreSQL 17 and later can.',
      ),
    );
  const physicalSlots = slots
    .filter(slot => slot.kind === 'physical' && !slot.name.startsWith('understudy_'))
    .map(slot => slot.name);
  if (physicalSlots.length > 0)
    checks.push(
      informationalResult(
        `Physical slots of others: ${formatNameList(physicalSlots)}. That of a replica is dropped when it is adopted; the rest stays.`,
      ),
    );
  if (settings['archive_mode'] !== 'off')
    checks.push(passedResult('archive_mode and archive_command stay as they are.'));
  return checks;
}

function checkOverriddenSettings({ server, options }: AdoptionInputs): readonly CheckResult[] {
  const { settings, replication } = server;
  const checks: CheckResult[] = [];
  if (replication.kind === 'primary' && settings['synchronous_standby_names'])
    checks.push(
      warningResult(
        `synchronous_standby_names is ${settings['synchronous_standby_names']}: commits wait for nobody from now until the first replica is adopted.`,
        'Adopt the replicas soon after; `understudy status` says when writes are protected.',
      ),
    );
  if (replication.kind === 'primary' && replication.senders.length > 0)
    checks.push(
      informationalResult(
        `Replicas that stream from it: ${formatNameList(replication.senders.map(({ name, address }) => `${name} (${address || 'local'})`))}. They keep streaming, but are not managed until they are adopted.`,
      ),
    );
  if (settings['synchronous_commit'] !== 'on')
    checks.push(warningResult(`synchronous_commit was ${settings['synchronous_commit']}: it is set to on.`));
  if (settings['restore_command'] && replication.kind === 'replica')
    checks.push(informationalResult('restore_command will be cleared: replicas get WAL only by streaming.'));
  if (options.hasTls && settings['ssl'] === 'on')
    checks.push(
      warningResult(
        'Its certificate becomes that of machineTls, of another authority.',
        'Clients that check it (sslmode=verify-ca, verify-full) and connect to the server itself need that authority, or leave machineTls out.',
      ),
    );
  if (settings['logging_collector'] === 'on')
    checks.push(informationalResult('After its next restart, it logs to postgres.log in the directory of the member.'));
  return checks;
}
