// The card that shows one member in the topology diagram.

import type { GlossaryKey } from '@understudy/core/cluster';
import type { JSX } from 'preact';
import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatBytes, formatDuration, formatLagTime, formatList } from '../model/format.ts';
import { computeReplicationStageLags, findSlowestStage, isLagging, type ReplicationStageLag } from '../model/lag.ts';
import { summarizeLogicalSlots } from '../model/logical-slots.ts';
import { describeApplyDelayAndUpstream, findUpstream } from '../model/replica-config.ts';
import { isCompactCard, type Rect } from '../model/topology.ts';
import { activeDialog, requestOperation } from '../state/store.ts';
import { GlossaryTerm } from './glossary-tooltip.tsx';
import { Icon } from './icons.tsx';
import { positionStyle } from './position.ts';

interface MemberProps {
  readonly member: MemberStatus;
  readonly status: StatusDocument;
}

/** Shows one PostgreSQL server: its role, WAL position and lag, and the available actions. */
export function MemberCard({ rect, member, status }: MemberProps & { readonly rect: Rect }): JSX.Element {
  const isPrimary = member.id === status.primary;
  return (
    <article
      class={`card member role-${isPrimary ? 'primary' : member.role} state-${member.state}`}
      style={positionStyle(rect)}
      aria-label={`Member ${member.id}`}
    >
      <header>
        <h3>
          <button
            type="button"
            class="member-name"
            onClick={() => (activeDialog.value = { kind: 'member', id: member.id })}
            title="Show details"
          >
            {member.id}
          </button>
        </h3>
        <span class="role">
          {isPrimary
            ? 'primary'
            : member.standbyLeader
              ? 'standby leader'
              : member.role === 'none'
                ? 'no role'
                : member.role}
        </span>
        <span class="state">{member.state}</span>
      </header>
      <dl class="rows">
        {isPrimary ? <PrimaryRows member={member} status={status} /> : <ReplicaRows member={member} />}
      </dl>
      {!isPrimary && <StageLags member={member} status={status} />}
      <SyncStandbyBadge member={member} status={status} isPrimary={isPrimary} />
      <footer>{!isPrimary && <ReplicaActionButtons id={member.id} isCompact={isCompactCard(rect)} />}</footer>
    </article>
  );
}

function ReplicaActionButtons({ id, isCompact }: { readonly id: string; readonly isCompact: boolean }): JSX.Element {
  return (
    <>
      <button type="button" class="button" onClick={() => requestOperation({ kind: 'switchover', to: id })}>
        {!isCompact && <Icon name="swap" />} Make primary
      </button>
      <button
        type="button"
        class="button button-remove"
        aria-label={`Remove ${id}`}
        title={`Remove ${id}`}
        onClick={() => requestOperation({ kind: 'remove-replica', id })}
      >
        <Icon name="trash" /> {isCompact ? '' : 'Remove'}
      </button>
    </>
  );
}

function PrimaryRows({ member, status }: MemberProps): JSX.Element {
  const downstreamMembers = status.members.filter(
    other => other.id !== member.id && findUpstream(other, status) === member.id,
  );
  const streaming = downstreamMembers.filter(
    other => other.role === 'replica' && other.state === 'running' && other.detail === null,
  );
  return (
    <>
      <Row name="LSN" glossaryKey="LSN">
        <LsnWithTimeline member={member} showsGlossaryTooltip />
      </Row>
      <Row name="Port">{member.port}</Row>
      <Row name="Replicas">{`${streaming.length} of ${downstreamMembers.length}`}</Row>
      <Row name="Logical slots">{summarizeLogicalSlots(status.logicalSlots)}</Row>
    </>
  );
}

function ReplicaRows({ member }: { readonly member: MemberStatus }): JSX.Element {
  return (
    <>
      <Row name="LSN">
        <LsnWithTimeline member={member} />
      </Row>
      {member.detail === null ? (
        <Row name="Lag" glossaryKey="lag" highlight={isLagging(member) ? 'lagging' : undefined}>
          {member.lagBytes === null ? '–' : `${formatBytes(member.lagBytes)} · ${formatLagTime(member.lagMs)}`}
        </Row>
      ) : (
        <Row name="Status" highlight="lagging">
          {member.detail}
        </Row>
      )}
    </>
  );
}

/** Shows how far each replication stage is behind the primary, and highlights the bottleneck. */
function StageLags({ member, status }: MemberProps): JSX.Element {
  const primary = status.members.find(candidate => candidate.id === status.primary);
  const stages = computeReplicationStageLags(primary, member);
  const slowestStage = findSlowestStage(stages, member);
  return (
    <dl class="stages" aria-label="Lag by stage">
      {stages.map(stage => (
        <div key={stage.name} class={stage.name === slowestStage ? 'slow' : undefined} title={describeStage(stage)}>
          <dt>{stage.name}</dt>
          <dd>{stage.bytes === null ? '–' : stage.bytes === 0 ? 'no lag' : `${formatBytes(stage.bytes)} behind`}</dd>
        </div>
      ))}
    </dl>
  );
}

function describeStage({ name, bytes, ms }: ReplicationStageLag): string {
  if (bytes === null) return `How much WAL is not ${name} is not known`;
  return `${formatBytes(bytes)} of the primary's WAL ${ms === null ? 'are' : `and ${formatDuration(ms)} are`} not ${name} yet`;
}

/** An LSN with its timeline. */
function LsnWithTimeline({
  member,
  showsGlossaryTooltip = false,
}: {
  readonly member: MemberStatus;
  readonly showsGlossaryTooltip?: boolean;
}): JSX.Element {
  return (
    <>
      <code>{member.replayLsn ?? '–'}</code>
      {member.timeline !== null && (
        <span class="timeline">
          {' '}
          {showsGlossaryTooltip ? <GlossaryTerm glossaryKey="timeline">TL</GlossaryTerm> : 'TL'} {member.timeline}
        </span>
      )}
    </>
  );
}

/**
 * On a replica's card, shows whether the replica is one of the synchronous standbys (the `cohort` in the API).
 * On the primary's card, shows which standbys a commit waits for.
 */
function SyncStandbyBadge({ member, status, isPrimary }: MemberProps & { readonly isPrimary: boolean }): JSX.Element {
  const { mode, acks, cohort } = status.durability;
  if (isPrimary)
    return (
      <p class="cohort">
        {acks > 0
          ? `A commit waits for ${acks === cohort.length ? formatList(cohort) : `${acks} of ${cohort.join(', ')}`}.`
          : 'A commit waits for no replica.'}
      </p>
    );
  const configuration = describeApplyDelayAndUpstream(member);
  if (configuration !== null)
    return (
      <p class="cohort standing" title="As configured; no commit waits for it">
        {configuration}
      </p>
    );
  if (mode === 'async') return <p class="cohort">Commits do not wait for it.</p>;
  if (!member.inCohort)
    return (
      <p class="cohort cohort-out" title="Commits do not wait for it">
        Not a <GlossaryTerm glossaryKey="synchronous standby">synchronous standby</GlossaryTerm>
      </p>
    );
  return (
    <p class="cohort cohort-in" title="Commits wait for the synchronous standbys">
      <Icon name="check" /> <GlossaryTerm glossaryKey="synchronous standby">Synchronous standby</GlossaryTerm>
    </p>
  );
}

interface RowProps {
  readonly name: string;
  /** Glossary term that explains the row's name. Omitted if the name needs no explanation. */
  readonly glossaryKey?: GlossaryKey;
  readonly highlight?: 'lagging' | undefined;
  readonly children: JSX.Element | string | number;
}

function Row({ name, glossaryKey, highlight, children }: RowProps): JSX.Element {
  return (
    <div class={highlight}>
      <dt>{glossaryKey === undefined ? name : <GlossaryTerm glossaryKey={glossaryKey}>{name}</GlossaryTerm>}</dt>
      <dd>{children}</dd>
    </div>
  );
}
