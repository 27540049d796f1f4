// Checks whether a running PostgreSQL server can become a cluster member, and lists what the adoption will change. `understudy adopt` shows the results, and refuses to continue if any has level `stop`.

import { type ClusterState, formatLsn, isAncestor } from '../cluster/index.ts';
import { type Finding, note, ok, stop, warn, worstFirst } from './finding.ts';
import type { AdoptionWish, FoundServer, LeaderAnswer } from './found.ts';

export interface AdoptionInputs {
  readonly found: FoundServer;
  readonly wish: AdoptionWish;
  /** The cluster state in the store, or null if the store is empty. */
  readonly state: ClusterState | null;
  /** The response of the cluster's primary. Only used when the server is a replica. */
  readonly leader: LeaderAnswer | null;
}

/** Runs all adoption checks and returns their results, most severe first. */
export function judgeAdoption(inputs: AdoptionInputs): readonly Finding[] {
  const findings = [
    ...placeInCluster(inputs),
    ...programs(inputs),
    ...otherManagers(inputs),
    ...access(inputs),
    ...replicationSettings(inputs),
    ...whatIsKept(inputs),
    ...whatChanges(inputs),
  ];
  return worstFirst(findings);
}

function placeInCluster(inputs: AdoptionInputs): readonly Finding[] {
  return inputs.found.standing.kind === 'primary' ? primaryPlace(inputs) : replicaPlace(inputs);
}

function primaryPlace({ found, wish, state }: AdoptionInputs): readonly Finding[] {
  const { systemId, standing } = found;
  const running = ok(`It is a primary on timeline ${standing.timeline}, system identifier ${systemId}.`);
  if (state === null || isOver(state)) return [running];
  const { rule } = state;
  if (rule === null) {
    const others = Object.keys(state.members).filter(id => id !== wish.member);
    if (others.length === 0 && (state.proposal === null || state.proposal.by === wish.member)) return [running];
    return [
      stop(
        `Members ${Object.keys(state.members).join(', ')} have started to create a new cluster in this store.`,
        'Stop their services, and choose another `cluster` name in all files, or remove the keys of this one from etcd.',
      ),
    ];
  }
  if (state.systemId !== systemId) return [otherCluster(found, state)];
  if (rule.primary !== wish.member)
    return [
      stop(
        `Member ${rule.primary} leads this cluster in term ${rule.term}, and this server is a primary, too.`,
        `Two primaries diverge. Stop the one that you do not want to keep; as a standby of ${rule.primary} (pg_rewind, or a new copy) it can be adopted.`,
      ),
    ];
  if (rule.timeline !== standing.timeline)
    return [
      stop(
        `The cluster knows ${wish.member} on timeline ${rule.timeline}, and it writes timeline ${standing.timeline}.`,
        'Something else has promoted it. Find that tool and disable it.',
      ),
    ];
  return [running, ok(`The cluster knows it as its primary already (term ${rule.term}).`)];
}

function isOver(state: ClusterState): boolean {
  return state.released != null;
}

function replicaPlace({ found, wish, state, leader }: AdoptionInputs): readonly Finding[] {
  const rule = state === null || isOver(state) ? null : state.rule;
  const first = 'Adopt the primary first, on its machine, and start its service.';
  if (state === null || rule === null) return [stop('This server is a replica, and there is no cluster in the store yet.', first)];
  if (state.systemId !== found.systemId) return [otherCluster(found, state)];
  if (rule.primary === wish.member)
    return [stop(`The cluster knows ${wish.member} as its primary, and this server is a replica.`, 'Give this member another name.')];
  const asked = Math.max(state.proposal?.term ?? 0, rule.term);
  if (wish.promisedTerm > asked)
    return [
      stop(
        `${wish.member} has promised term ${wish.promisedTerm} before, and this cluster is in term ${rule.term}.`,
        'Its directory belongs to another cluster: choose another `data` in its file.',
      ),
    ];
  // Do not make the member follow a primary whose WAL it has promised to reject.
  if (asked > rule.term || !rule.established)
    return [stop(`An election is under way (term ${asked}).`, 'Run the same command again when `understudy status` names a primary.')];
  if (leader === null || leader.kind === 'silent')
    return [
      stop(
        `${rule.primary} does not accept replication connections: ${leader?.why ?? 'it was not asked'}.`,
        `Start the service of ${rule.primary}, and check that its address and port can be reached from here.`,
      ),
    ];
  return [ok(`It is a replica, system identifier ${found.systemId}.`), ...history(found, rule.primary, leader)];
}

function history(found: FoundServer, primary: string, leader: Extract<LeaderAnswer, { kind: 'answers' }>): readonly Finding[] {
  const { standing } = found;
  if (standing.kind !== 'replica') return [];
  if (leader.systemId !== found.systemId)
    return [
      stop(
        `${primary} has the system identifier ${leader.systemId}, this server ${found.systemId}.`,
        'They are not copies of the same database.',
      ),
    ];
  const end = standing.walEnd;
  if (end === null)
    return [
      stop('Where its WAL ends is not known: it is still replaying what it has.', 'Wait until it has, and run the same command again.'),
    ];
  // The replica may have streamed more WAL since the primary reported its position.
  const ahead = end.timeline === leader.end.timeline && end.lsn > leader.end.lsn ? { ...leader.end, lsn: end.lsn } : leader.end;
  if (!isAncestor(end, ahead))
    return [
      stop(
        `Its WAL ends at ${formatLsn(end.lsn)} on timeline ${end.timeline}, which is not part of the history of ${primary} (timeline ${leader.end.timeline}).`,
        'It cannot follow as it is. Stop it, move its data away, and start the service of this member: that takes a new copy.',
      ),
    ];
  const streaming = standing.isStreaming
    ? ok('It streams.')
    : warn(
        'It does not stream now.',
        'It will stream from the primary if that still has the WAL it needs; else the service takes a new copy.',
      );
  return [ok(`All its WAL is part of the history of ${primary}.`), streaming];
}

function otherCluster({ systemId }: FoundServer, state: ClusterState): Finding {
  return stop(
    `The store holds the cluster ${state.name} with the system identifier ${state.systemId}; this server has ${systemId}.`,
    'They are not copies of the same database. Choose another `cluster` name for this one.',
  );
}

function programs({ found, wish }: AdoptionInputs): readonly Finding[] {
  const findings: Finding[] = [];
  if (found.major !== wish.programs.major)
    findings.push(
      stop(
        `It is PostgreSQL ${found.version}, and the programs in ${wish.programs.directory} are PostgreSQL ${wish.programs.version}.`,
        `Use the programs of PostgreSQL ${found.major}: provider: system, binDir: /usr/lib/postgresql/${found.major}/bin.`,
      ),
    );
  else if (wish.programs.refusal !== null)
    findings.push(
      stop(
        `The programs in ${wish.programs.directory} lack a compression method that it uses: ${wish.programs.refusal}.`,
        'Set binDir to the programs that it runs with.',
      ),
    );
  else findings.push(ok(`PostgreSQL ${found.version}; the programs in ${wish.programs.directory} fit.`));
  if (found.owner.uid !== wish.account.uid)
    findings.push(
      stop(
        `Its data belongs to the account ${found.owner.name}, and Understudy would run it as ${wish.account.name}.`,
        `Run Understudy as ${found.owner.name}, or as root where that account is named postgres.`,
      ),
    );
  if (!wish.canEnterDirectory)
    findings.push(
      stop(
        `The account ${wish.account.name} cannot enter ${wish.directory}, where the member keeps what its server reads.`,
        'Choose another `data` in the file, or let others pass through the directories above it (chmod o+x).',
      ),
    );
  if (found.settings['wal_log_hints'] !== 'on' && found.settings['data_checksums'] !== 'on')
    findings.push(
      note(
        'wal_log_hints is off, and there are no checksums: until the next restart it cannot be rewound, only copied again.',
        '`understudy restart`, once all members have joined.',
      ),
    );
  if (found.isMountPoint)
    findings.push(
      warn(
        `${found.dataDirectory} is a mount point: it cannot be renamed, so that neither a rewind nor a new copy of this member is possible.`,
        'Move the data one directory down at the next opportunity.',
      ),
    );
  return findings;
}

function otherManagers({ found }: AdoptionInputs): readonly Finding[] {
  const findings: Finding[] = [];
  if (found.patroniSessions > 0)
    findings.push(
      stop(
        'Patroni runs this server.',
        'Pause it (`patronictl pause --wait`), then stop it on every node (`systemctl disable --now patroni`): PostgreSQL goes on. Then run the same command again.',
      ),
    );
  if (found.settings['promote_trigger_file'])
    findings.push(stop('promote_trigger_file is set: something else may promote it.', 'Clear it, and reload.'));
  if (found.startsByItself !== null) findings.push(note(`${found.startsByItself} makes Debian start it at boot. That will be disabled.`));
  return findings;
}

function access({ found, wish }: AdoptionInputs): readonly Finding[] {
  const findings: Finding[] = [];
  if (found.unreachable !== null)
    findings.push(
      stop(
        `It cannot be reached at ${wish.host}:${wish.port}: ${found.unreachable}.`,
        `The settings host and memberPort must match where it listens (listen_addresses = '${found.settings['listen_addresses']}', port = ${found.settings['port']}).`,
      ),
    );
  else if (found.settings['port'] !== String(wish.port))
    findings.push(stop(`It listens on port ${found.settings['port']}, and memberPort is ${wish.port}.`, 'Correct memberPort.'));
  const role = wish.superuserRole;
  if (found.superuser === 'another-password')
    findings.push(note(`The role ${role} has a password of its own, and keeps it: \`understudy url\` shows none.`));
  if (found.superuser === 'not-superuser')
    findings.push(
      stop(`The role ${role} exists, but is not a superuser.`, 'Name another one: "superuserRole" in secrets.json, on all machines.'),
    );
  for (const fault of found.fileFaults)
    findings.push(stop(`Its configuration has an error: ${fault}.`, 'Correct it: until then, PostgreSQL cannot reload its configuration.'));
  return findings;
}

function replicationSettings({ found, wish }: AdoptionInputs): readonly Finding[] {
  const { settings, standing } = found;
  const findings: Finding[] = [];
  if (settings['wal_level'] === 'minimal')
    findings.push(stop('wal_level is minimal: replicas cannot stream from it.', 'Set it to replica, and restart.'));
  if (standing.kind === 'replica' && settings['hot_standby'] === 'off')
    findings.push(stop('hot_standby is off: the replica accepts no connections.', 'Set it to on, and restart.'));
  if (settings['fsync'] === 'off') findings.push(warn('fsync was off: it is set to on.'));
  const senders = standing.kind === 'primary' ? standing.senders.length : 0;
  const room: readonly (readonly [string, number])[] = [
    ['max_wal_senders', senders + 4],
    ['max_replication_slots', found.slots.length + 3],
  ];
  for (const [name, needed] of room) {
    if (Number(settings[name]) < needed)
      findings.push(
        stop(`${name} is ${settings[name]}: there is no room for what Understudy needs (${needed}).`, 'Raise it, and restart.'),
      );
  }
  const delayMs = Number(settings['recovery_min_apply_delay'] ?? 0);
  if (standing.kind === 'replica' && delayMs > 0 !== wish.isDelayed)
    findings.push(
      stop(
        `Its recovery_min_apply_delay is ${delayMs} ms, and the file ${wish.isDelayed ? 'makes it a delayed replica' : 'says nothing of a delay'}.`,
        'Say the same in `applyDelayMs` of its file.',
      ),
    );
  if (wish.isDelayed && standing.kind === 'primary')
    findings.push(stop('applyDelayMs is set, and this is the primary.', 'Take it out of the file.'));
  return findings;
}

function whatIsKept({ found }: AdoptionInputs): readonly Finding[] {
  const { settings, slots, md5Roles } = found;
  const findings: Finding[] = [];
  if (md5Roles.length > 0)
    findings.push(
      warn(
        `Roles with MD5 passwords cannot log in through a router: ${named(md5Roles)}.`,
        "Reset their passwords with password_encryption = 'scram-sha-256'; direct connections to the servers are not affected.",
      ),
    );
  const logical = slots.filter(slot => slot.kind === 'logical' && !slot.failover).map(slot => slot.name);
  if (logical.length > 0)
    findings.push(
      warn(
        `Logical slots stay on this server, and a failover leaves them behind: ${named(logical)}.`,
        found.major >= 17 ? 'Make them failover slots (failover = true).' : 'PostgreSQL 17 and later can keep them.',
      ),
    );
  const physical = slots.filter(slot => slot.kind === 'physical' && !slot.name.startsWith('understudy_')).map(slot => slot.name);
  if (physical.length > 0)
    findings.push(note(`Physical slots of others: ${named(physical)}. That of a replica is dropped when it is adopted; the rest stays.`));
  if (settings['archive_mode'] !== 'off') findings.push(ok('archive_mode and archive_command stay as they are.'));
  return findings;
}

function whatChanges({ found, wish }: AdoptionInputs): readonly Finding[] {
  const { settings, standing } = found;
  const findings: Finding[] = [];
  if (standing.kind === 'primary' && settings['synchronous_standby_names'])
    findings.push(
      warn(
        `synchronous_standby_names is ${settings['synchronous_standby_names']}: commits wait for nobody from now until the first replica is adopted.`,
        'Adopt the replicas soon after; `understudy status` says when writes are protected.',
      ),
    );
  if (standing.kind === 'primary' && standing.senders.length > 0)
    findings.push(
      note(
        `Replicas that stream from it: ${named(standing.senders.map(({ name, address }) => `${name} (${address || 'local'})`))}. They keep streaming, but are not managed until they are adopted.`,
      ),
    );
  if (settings['synchronous_commit'] !== 'on')
    findings.push(warn(`synchronous_commit was ${settings['synchronous_commit']}: it is set to on.`));
  if (settings['restore_command'] && standing.kind === 'replica')
    findings.push(note('restore_command will be cleared: replicas get WAL only by streaming.'));
  if (wish.hasTls && settings['ssl'] === 'on')
    findings.push(
      warn(
        'Its certificate becomes that of machineTls, of another authority.',
        'Clients that check it (sslmode=verify-ca, verify-full) and connect to the server itself need that authority, or leave machineTls out.',
      ),
    );
  if (settings['logging_collector'] === 'on')
    findings.push(note('After its next restart, it logs to postgres.log in the directory of the member.'));
  return findings;
}

function named(names: readonly string[]): string {
  const shown = names.slice(0, 10).join(', ');
  return names.length > 10 ? `${shown} and ${names.length - 10} more` : shown;
}
