// The card that shows one member in the topology diagram.

import type { GlossaryKey } from '@understudy/core/cluster';
import type { JSX } from 'preact';
import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatBytes, formatLagTime, formatList } from '../model/format.ts';
import { computeReplicationStageLags, findSlowestStage, isLagging } from '../model/lag.ts';
import { summarizeLogicalSlots } from '../model/logical-slots.ts';
import { describeApplyDelayAndUpstream, findUpstream } from '../model/replica-config.ts';
import { isCompactCard, type Rect } from '../model/topology.ts';
import { activeDialog } from '../state/store.ts';
import { GlossaryTerm } from './glossary-tooltip.tsx';
import { Icon } from './icons.tsx';
import { OperationButton } from './operation-button.tsx';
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
        {isPrimary ? <PrimaryRows member={member} status={status} /> : <ReplicaRows member={member} status={status} />}
      </dl>
      <SyncStandbyBadge member={member} status={status} isPrimary={isPrimary} />
      <footer>{!isPrimary && <ReplicaActionButtons id={member.id} isCompact={isCompactCard(rect)} />}</footer>
    </article>
  );
}

function ReplicaActionButtons({ id, isCompact }: { readonly id: string; readonly isCompact: boolean }): JSX.Element {
  return (
    <>
      <OperationButton operation={{ kind: 'switchover', to: id }} icon={isCompact ? null : 'swap'}>
        Make primary
      </OperationButton>
      <OperationButton operation={{ kind: 'remove-replica', id }} icon="trash" label={`Remove ${id}`}>
        {!isCompact && 'Remove'}
      </OperationButton>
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

/** A lagging replica shows the stage at which its WAL is queued, in place of its port. Its dialog has all stages. */
function ReplicaRows({ member, status }: MemberProps): JSX.Element {
  const primary = status.members.find(candidate => candidate.id === status.primary);
  const slowestStage = findSlowestStage(computeReplicationStageLags(primary, member), member);
  return (
    <>
      <Row name="LSN">
        <LsnWithTimeline member={member} />
      </Row>
      {slowestStage === null ? (
        <Row name="Port">{member.port}</Row>
      ) : (
        <Row name="WAL" highlight="lagging">{`not yet ${slowestStage}`}</Row>
      )}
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
