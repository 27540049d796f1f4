// Checks whether a running PostgreSQL server can become a cluster member, and lists what the adoption will change. `understudy adopt` shows the results, and refuses to continue if any has level `stop`.
//
// The membership checks read `state.rule`, which names the primary of the current term (election epoch). The rule is `established` once that primary has completed its takeover.

import { type ClusterState, formatLsn, isAncestor } from '../cluster/index.ts';
import {
  type AdoptionCheck,
  blockingCheck,
  noteCheck,
  passedCheck,
  sortBySeverity,
  warningCheck,
} from './check-result.ts';
import type { AdoptionOptions, InspectedServer, PrimaryIdentification } from './inspected-server.ts';

export interface AdoptionInputs {
  readonly found: InspectedServer;
  readonly options: AdoptionOptions;
  /** The cluster state in the store, or null if the store is empty. */
  readonly state: ClusterState | null;
  /** The system identifier and WAL position that the cluster's primary returned, or null if it was not queried. Only used when the server is a replica. */
  readonly leader: PrimaryIdentification | null;
}

/** Runs all adoption checks and returns their results, most severe first. */
export function checkAdoption(inputs: AdoptionInputs): readonly AdoptionCheck[] {
  const checks = [
    ...checkClusterMembership(inputs),
    ...checkInstallation(inputs),
    ...checkOtherManagers(inputs),
    ...checkAccess(inputs),
    ...checkReplicationSettings(inputs),
    ...checkPreservedObjects(inputs),
    ...checkOverriddenSettings(inputs),
  ];
  return sortBySeverity(checks);
}

function checkClusterMembership(inputs: AdoptionInputs): readonly AdoptionCheck[] {
  return inputs.found.replication.kind === 'primary' ? checkPrimaryMembership(inputs) : checkReplicaMembership(inputs);
}

function checkPrimaryMembership({ found, options, state }: AdoptionInputs): readonly AdoptionCheck[] {
  const { systemId, replication } = found;
  const running = passedCheck(`It is a primary on timeline ${replication.timeline}, system identifier ${systemId}.`);
  if (state === null || isReleased(state)) return [running];
  const { rule } = state;
  if (rule === null) {
    const others = Object.keys(state.members).filter(id => id !== options.member);
    if (others.length === 0 && (state.proposal === null || state.proposal.by === options.member)) return [running];
    return [
      blockingCheck(
        `Members ${Object.keys(state.members).join(', ')} have started to create a new cluster in this store.`,
        'Stop their services, and choose another `cluster` name in all files, or remove the keys of this one from etcd.',
      ),
    ];
  }
  if (state.systemId !== systemId) return [systemIdMismatch(found, state)];
  if (rule.primary !== options.member)
    return [
      blockingCheck(
        `Member ${rule.primary} leads this cluster in term ${rule.term}, and this server is a primary, too.`,
        `Two primaries diverge. Stop the one that you do not want to keep; as a standby of ${rule.primary} (pg_rewind, or a new copy) it can be adopted.`,
      ),
    ];
  if (rule.timeline !== replication.timeline)
    return [
      blockingCheck(
        `The cluster knows ${options.member} on timeline ${rule.timeline}, and it writes timeline ${replication.timeline}.`,
        'Something else has promoted it. Find that tool and disable it.',
      ),
    ];
  return [running, passedCheck(`The cluster knows it as its primary already (term ${rule.term}).`)];
}

function isReleased(state: ClusterState): boolean {
  return state.released != null;
}

function checkReplicaMembership({ found, options, state, leader }: AdoptionInputs): readonly AdoptionCheck[] {
  const rule = state === null || isReleased(state) ? null : state.rule;
  const adoptPrimaryFirst = 'Adopt the primary first, on its machine, and start its service.';
  if (state === null || rule === null)
    return [blockingCheck('This server is a replica, and there is no cluster in the store yet.', adoptPrimaryFirst)];
  if (state.systemId !== found.systemId) return [systemIdMismatch(found, state)];
  if (rule.primary === options.member)
    return [
      blockingCheck(
        `The cluster knows ${options.member} as its primary, and this server is a replica.`,
        'Give this member another name.',
      ),
    ];
  const highestTerm = Math.max(state.proposal?.term ?? 0, rule.term);
  if (options.promisedTerm > highestTerm)
    return [
      blockingCheck(
        `${options.member} has promised term ${options.promisedTerm} before, and this cluster is in term ${rule.term}.`,
        'Its directory belongs to another cluster: choose another `data` in its file.',
      ),
    ];
  // An election is in progress. A member that has promised the new term must accept no more WAL from the primary of an earlier term, so wait until the new primary is known before making this server follow one.
  if (highestTerm > rule.term || !rule.established)
    return [
      blockingCheck(
        `An election is under way (term ${highestTerm}).`,
        'Run the same command again when `understudy status` names a primary.',
      ),
    ];
  if (leader === null || leader.kind === 'unreachable')
    return [
      blockingCheck(
        `${rule.primary} does not accept replication connections: ${leader?.why ?? 'it was not asked'}.`,
        `Start the service of ${rule.primary}, and check that its address and port can be reached from here.`,
      ),
    ];
  return [
    passedCheck(`It is a replica, system identifier ${found.systemId}.`),
    ...checkTimelineHistory(found, rule.primary, leader),
  ];
}

function checkTimelineHistory(
  found: InspectedServer,
  primary: string,
  leader: Extract<PrimaryIdentification, { kind: 'reachable' }>,
): readonly AdoptionCheck[] {
  const { replication } = found;
  if (replication.kind !== 'replica') return [];
  if (leader.systemId !== found.systemId)
    return [
      blockingCheck(
        `${primary} has the system identifier ${leader.systemId}, this server ${found.systemId}.`,
        'They are not copies of the same database.',
      ),
    ];
  const end = replication.walEnd;
  if (end === null)
    return [
      blockingCheck(
        'Where its WAL ends is not known: it is still replaying what it has.',
        'Wait until it has, and run the same command again.',
      ),
    ];
  // The replica may have streamed more WAL since the primary reported its position. On the same timeline, a replica that appears to be ahead has therefore not diverged.
  const primaryEnd =
    end.timeline === leader.end.timeline && end.lsn > leader.end.lsn ? { ...leader.end, lsn: end.lsn } : leader.end;
  if (!isAncestor(end, primaryEnd))
    return [
      blockingCheck(
        `Its WAL ends at ${formatLsn(end.lsn)} on timeline ${end.timeline}, which is not part of the history of ${primary} (timeline ${leader.end.timeline}).`,
        'It cannot follow as it is. Stop it, move its data away, and start the service of this member: that takes a new copy.',
      ),
    ];
  const streaming = replication.isStreaming
    ? passedCheck('It streams.')
    : warningCheck(
        'It does not stream now.',
        'It will stream from the primary if that still has the WAL it needs; else the service takes a new copy.',
      );
  return [passedCheck(`All its WAL is part of the history of ${primary}.`), streaming];
}

function systemIdMismatch({ systemId }: InspectedServer, state: ClusterState): AdoptionCheck {
  return blockingCheck(
    `The store holds the cluster ${state.name} with the system identifier ${state.systemId}; this server has ${systemId}.`,
    'They are not copies of the same database. Choose another `cluster` name for this one.',
  );
}

function checkInstallation({ found, options }: AdoptionInputs): readonly AdoptionCheck[] {
  const checks: AdoptionCheck[] = [];
  if (found.major !== options.programs.major)
    checks.push(
      blockingCheck(
        `It is PostgreSQL ${found.version}, and the programs in ${options.programs.directory} are PostgreSQL ${options.programs.version}.`,
        `Use the programs of PostgreSQL ${found.major}: provider: system, binDir: /usr/lib/postgresql/${found.major}/bin.`,
      ),
    );
  else if (options.programs.refusal !== null)
    checks.push(
      blockingCheck(
        `The programs in ${options.programs.directory} lack a compression method that it uses: ${options.programs.refusal}.`,
        'Set binDir to the programs that it runs with.',
      ),
    );
  else checks.push(passedCheck(`PostgreSQL ${found.version}; the programs in ${options.programs.directory} fit.`));
  if (found.owner.uid !== options.account.uid)
    checks.push(
      blockingCheck(
        `Its data belongs to the account ${found.owner.name}, and Understudy would run it as ${options.account.name}.`,
        `Run Understudy as ${found.owner.name}, or as root where that account is named postgres.`,
      ),
    );
  if (!options.canEnterDirectory)
    checks.push(
      blockingCheck(
        `The account ${options.account.name} cannot enter ${options.directory}, where the member keeps what its server reads.`,
        'Choose another `data` in the file, or let others pass through the directories above it (chmod o+x).',
      ),
    );
  if (found.settings['wal_log_hints'] !== 'on' && found.settings['data_checksums'] !== 'on')
    checks.push(
      noteCheck(
        'wal_log_hints is off, and there are no checksums: until the next restart it cannot be rewound, only copied again.',
        '`understudy restart`, once all members have joined.',
      ),
    );
  if (found.isMountPoint)
    checks.push(
      warningCheck(
        `${found.dataDirectory} is a mount point: it cannot be renamed, so that neither a rewind nor a new copy of this member is possible.`,
        'Move the data one directory down at the next opportunity.',
      ),
    );
  return checks;
}

function checkOtherManagers({ found }: AdoptionInputs): readonly AdoptionCheck[] {
  const checks: AdoptionCheck[] = [];
  if (found.patroniSessions > 0)
    checks.push(
      blockingCheck(
        'Patroni runs this server.',
        'Pause it (`patronictl pause --wait`), then stop it on every node (`systemctl disable --now patroni`): PostgreSQL goes on. Then run the same command again.',
      ),
    );
  if (found.settings['promote_trigger_file'])
    checks.push(blockingCheck('promote_trigger_file is set: something else may promote it.', 'Clear it, and reload.'));
  if (found.autoStartFile !== null)
    checks.push(noteCheck(`${found.autoStartFile} makes Debian start it at boot. That will be disabled.`));
  return checks;
}

function checkAccess({ found, options }: AdoptionInputs): readonly AdoptionCheck[] {
  const checks: AdoptionCheck[] = [];
  if (found.unreachable !== null)
    checks.push(
      blockingCheck(
        `It cannot be reached at ${options.host}:${options.port}: ${found.unreachable}.`,
        `The settings host and memberPort must match where it listens (listen_addresses = '${found.settings['listen_addresses']}', port = ${found.settings['port']}).`,
      ),
    );
  else if (found.settings['port'] !== String(options.port))
    checks.push(
      blockingCheck(
        `It listens on port ${found.settings['port']}, and memberPort is ${options.port}.`,
        'Correct memberPort.',
      ),
    );
  const role = options.superuserRole;
  if (found.superuser === 'another-password')
    checks.push(noteCheck(`The role ${role} has a password of its own, and keeps it: \`understudy url\` shows none.`));
  if (found.superuser === 'not-superuser')
    checks.push(
      blockingCheck(
        `The role ${role} exists, but is not a superuser.`,
        'Name another one: "superuserRole" in secrets.json, on all machines.',
      ),
    );
  for (const error of found.configErrors)
    checks.push(
      blockingCheck(
        `Its configuration has an error: ${error}.`,
        'Correct it: until then, PostgreSQL cannot reload its configuration.',
      ),
    );
  return checks;
}

function checkReplicationSettings({ found, options }: AdoptionInputs): readonly AdoptionCheck[] {
  const { settings, replication } = found;
  const checks: AdoptionCheck[] = [];
  if (settings['wal_level'] === 'minimal')
    checks.push(
      blockingCheck('wal_level is minimal: replicas cannot stream from it.', 'Set it to replica, and restart.'),
    );
  if (replication.kind === 'replica' && settings['hot_standby'] === 'off')
    checks.push(blockingCheck('hot_standby is off: the replica accepts no connections.', 'Set it to on, and restart.'));
  if (settings['fsync'] === 'off') checks.push(warningCheck('fsync was off: it is set to on.'));
  const senders = replication.kind === 'primary' ? replication.senders.length : 0;
  const minimums: readonly (readonly [string, number])[] = [
    ['max_wal_senders', senders + 4],
    ['max_replication_slots', found.slots.length + 3],
  ];
  for (const [name, needed] of minimums) {
    if (Number(settings[name]) < needed)
      checks.push(
        blockingCheck(
          `${name} is ${settings[name]}: there is no room for what Understudy needs (${needed}).`,
          'Raise it, and restart.',
        ),
      );
  }
  const delayMs = Number(settings['recovery_min_apply_delay'] ?? 0);
  if (replication.kind === 'replica' && delayMs > 0 !== options.isDelayed)
    checks.push(
      blockingCheck(
        `Its recovery_min_apply_delay is ${delayMs} ms, and the file ${options.isDelayed ? 'makes it a delayed replica' : 'says nothing of a delay'}.`,
        'Say the same in `applyDelayMs` of its file.',
      ),
    );
  if (options.isDelayed && replication.kind === 'primary')
    checks.push(blockingCheck('applyDelayMs is set, and this is the primary.', 'Take it out of the file.'));
  return checks;
}

function checkPreservedObjects({ found }: AdoptionInputs): readonly AdoptionCheck[] {
  const { settings, slots, md5Roles } = found;
  const checks: AdoptionCheck[] = [];
  if (md5Roles.length > 0)
    checks.push(
      warningCheck(
        `Roles with MD5 passwords cannot log in through a router: ${formatNameList(md5Roles)}.`,
        "Reset their passwords with password_encryption = 'scram-sha-256'; direct connections to the servers are not affected.",
      ),
    );
  const logical = slots.filter(slot => slot.kind === 'logical' && !slot.failover).map(slot => slot.name);
  if (logical.length > 0)
    checks.push(
      warningCheck(
        `Logical slots stay on this server, and a failover leaves them behind: ${formatNameList(logical)}.`,
        found.major >= 17 ? 'Make them failover slots (failover = true).' : 'PostgreSQL 17 and later can keep them.',
      ),
    );
  const physical = slots
    .filter(slot => slot.kind === 'physical' && !slot.name.startsWith('understudy_'))
    .map(slot => slot.name);
  if (physical.length > 0)
    checks.push(
      noteCheck(
        `Physical slots of others: ${formatNameList(physical)}. That of a replica is dropped when it is adopted; the rest stays.`,
      ),
    );
  if (settings['archive_mode'] !== 'off')
    checks.push(passedCheck('archive_mode and archive_command stay as they are.'));
  return checks;
}

function checkOverriddenSettings({ found, options }: AdoptionInputs): readonly AdoptionCheck[] {
  const { settings, replication } = found;
  const checks: AdoptionCheck[] = [];
  if (replication.kind === 'primary' && settings['synchronous_standby_names'])
    checks.push(
      warningCheck(
        `synchronous_standby_names is ${settings['synchronous_standby_names']}: commits wait for nobody from now until the first replica is adopted.`,
        'Adopt the replicas soon after; `understudy status` says when writes are protected.',
      ),
    );
  if (replication.kind === 'primary' && replication.senders.length > 0)
    checks.push(
      noteCheck(
        `Replicas that stream from it: ${formatNameList(replication.senders.map(({ name, address }) => `${name} (${address || 'local'})`))}. They keep streaming, but are not managed until they are adopted.`,
      ),
    );
  if (settings['synchronous_commit'] !== 'on')
    checks.push(warningCheck(`synchronous_commit was ${settings['synchronous_commit']}: it is set to on.`));
  if (settings['restore_command'] && replication.kind === 'replica')
    checks.push(noteCheck('restore_command will be cleared: replicas get WAL only by streaming.'));
  if (options.hasTls && settings['ssl'] === 'on')
    checks.push(
      warningCheck(
        'Its certificate becomes that of machineTls, of another authority.',
        'Clients that check it (sslmode=verify-ca, verify-full) and connect to the server itself need that authority, or leave machineTls out.',
      ),
    );
  if (settings['logging_collector'] === 'on')
    checks.push(noteCheck('After its next restart, it logs to postgres.log in the directory of the member.'));
  return checks;
}

function formatNameList(names: readonly string[]): string {
  const shown = names.slice(0, 10).join(', ');
  return names.length > 10 ? `${shown} and ${names.length - 10} more` : shown;
}
