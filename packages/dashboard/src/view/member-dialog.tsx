// The dialog that opens when the user clicks a member's name.

import type { JSX } from 'preact';
import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatBytes, formatCount, formatDuration, formatLagTime } from '../model/format.ts';
import { computeReplicationStageLags } from '../model/lag.ts';
import { describeLogicalSlot } from '../model/logical-slots.ts';
import { describeApplyDelayAndUpstream } from '../model/replica-config.ts';
import { closeDialog, clusterEvents } from '../state/store.ts';
import { RecentEvents } from './events.tsx';
import { Modal } from './modal.tsx';

const MAX_EVENTS_SHOWN = 12;

/** Shows all status details and the recent events of one member. */
export function MemberDialog({ id, status }: { readonly id: string; readonly status: StatusDocument }): JSX.Element {
  const member = status.members.find(candidate => candidate.id === id);
  return (
    <Modal title={`Member ${id}`} onClose={closeDialog}>
      {member ? <Details member={member} status={status} /> : <p>It is no longer part of the cluster.</p>}
      <h3>Its last events</h3>
      <RecentEvents events={clusterEvents.value.filter(event => event.member === id)} limit={MAX_EVENTS_SHOWN} />
      <div class="dialog-actions">
        <button type="button" class="button" onClick={closeDialog} autofocus>
          Close
        </button>
      </div>
    </Modal>
  );
}

function Details({ member, status }: { readonly member: MemberStatus; readonly status: StatusDocument }): JSX.Element {
  const primary = status.members.find(candidate => candidate.id === status.primary);
  const stageLags = member.id === status.primary ? [] : computeReplicationStageLags(primary, member);
  const configuration = describeApplyDelayAndUpstream(member);
  const rows: readonly (readonly [string, string | number | null])[] = [
    ['Role', member.role],
    ['State', member.detail === null ? member.state : `${member.state} (${member.detail})`],
    ...(configuration === null ? [] : [['Configured as', configuration] as const]),
    ...(member.failure === undefined ? [] : [['Last error', member.failure] as const]),
    ...(member.id === status.primary ? (status.logicalSlots ?? []) : []).map(
      slot => [`Logical slot ${slot.name}`, describeLogicalSlot(slot)] as const,
    ),
    ['Address', `${member.host}:${member.port}`],
    ['Timeline', member.timeline],
    ['WAL received to', member.receiveLsn],
    ['WAL replayed to', member.replayLsn],
    [
      'Lag',
      member.lagBytes === null
        ? null
        : `${formatBytes(member.lagBytes)} (${formatCount(member.lagBytes)} bytes), ${formatLagTime(member.lagMs)}`,
    ],
    ...stageLags.map(({ name, bytes, ms }): readonly [string, string | null] => [
      `Not ${name}`,
      bytes === null ? null : `${formatBytes(bytes)}${ms === null ? '' : `, ${formatDuration(ms)}`}`,
    ]),
    [
      'Synchronous standby',
      member.id === status.primary ? null : member.inCohort && status.durability.acks > 0 ? 'yes' : 'no',
    ],
    ['Reads, last minute', formatCount(status.reads?.byMember?.[member.id] ?? 0)],
    ['Postmaster', member.postmasterPid],
    ['Agent', member.agentPid],
  ];
  return (
    <dl class="rows details">
      {rows.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value ?? '–'}</dd>
        </div>
      ))}
    </dl>
  );
}
