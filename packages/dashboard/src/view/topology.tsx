// The topology diagram: cards for the router and the members, and arrows for writes, reads and WAL.

import type { JSX } from 'preact';
import { useLayoutEffect, useState } from 'preact/hooks';
import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatRate, pluralize } from '../model/format.ts';
import { isLagging } from '../model/lag.ts';
import { findUpstream } from '../model/replica-config.ts';
import type { StatementRates } from '../model/samples.ts';
import {
  computeDiagramLayout,
  computeReplicationArrow,
  computeRouterArrow,
  type DiagramArrow,
  type DiagramLayout,
  MIN_CARD_HEIGHT,
} from '../model/topology.ts';
import { clusterStatus, connectionState, elections, latestChartSample } from '../state/store.ts';
import { useElementSize } from './hooks.ts';
import { MemberCard } from './member-card.tsx';
import { positionStyle } from './position.ts';
import { RouterCard } from './router-card.tsx';

/** One arrow of the diagram, with its label. */
interface Flow {
  readonly key: string;
  readonly kind: 'writes' | 'reads' | 'wal' | 'copy';
  readonly arrow: DiagramArrow;
  /**
   * A `flowing` arrow has traffic. A `still` arrow has none at the moment and is drawn faint. A `lagging` arrow carries
   * WAL to a replica that is behind. A `broken` arrow is a connection that is down.
   */
  readonly state: 'flowing' | 'still' | 'lagging' | 'broken';
  readonly label: string | null;
}

/** Space is reserved for this many members until the first status arrives. */
const DEFAULT_MEMBER_COUNT = 3;

/** Draws the router above the members. Members are sorted by name, so they keep their positions when roles change. */
export function TopologyPanel(): JSX.Element {
  const [element, width] = useElementSize<HTMLDivElement>();
  const cluster = clusterStatus.value;
  const members = cluster ? cluster.members.toSorted((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true })) : [];
  // The cards grow until their wrapped text fits. They shrink only with another width, so that they do not jump.
  const [grown, setGrown] = useState({ width, height: MIN_CARD_HEIGHT });
  const cardHeight = grown.width === width ? grown.height : MIN_CARD_HEIGHT;
  useLayoutEffect(() => {
    const cards = [...element.current!.querySelectorAll('.member')];
    const overflow = Math.max(0, ...cards.map(card => card.scrollHeight - card.clientHeight));
    if (overflow > 0) setGrown({ width, height: cardHeight + overflow });
  });
  const layout = computeDiagramLayout(width, members.length || DEFAULT_MEMBER_COUNT, cardHeight);
  const flows = cluster ? buildFlows(cluster, members, layout, latestChartSample.value?.rates ?? null) : [];
  return (
    <section class="panel topology" aria-label="Topology">
      <div
        ref={element}
        class={`canvas canvas-${layout.kind}${connectionState.value.kind === 'lost' ? ' stale' : ''}`}
        style={{ height: `${layout.height}px` }}
      >
        {width > 0 && cluster && (
          <>
            <Arrows layout={layout} flows={flows} />
            <RouterCard rect={layout.router} status={cluster} rates={latestChartSample.value?.rates ?? null} />
            {members.map((member, i) => (
              <MemberCard key={member.id} rect={layout.cards[i]!} member={member} status={cluster} />
            ))}
            {flows.map(
              flow => flow.label && <FlowLabel key={flow.key} flow={flow} maxWidth={layout.cards[0]!.width} />,
            )}
          </>
        )}
      </div>
      <Legend />
    </section>
  );
}

function buildFlows(
  cluster: StatusDocument,
  members: readonly MemberStatus[],
  layout: DiagramLayout,
  rates: StatementRates | null,
): readonly Flow[] {
  const primaryIndex = members.findIndex(member => member.id === cluster.primary);
  const acceptsWrites = cluster.verdict !== 'no-primary';
  const formerPrimaryIndex =
    cluster.primary === null ? members.findIndex(member => member.id === elections.value[0]?.from) : -1;
  return members.flatMap((member, i) => {
    if (i === formerPrimaryIndex) return [blockedWritesFlow(layout, i, cluster.router.held)];
    const isPrimary = i === primaryIndex;
    const readsPerSecond = rates === null ? null : (rates.reads[member.id] ?? 0);
    const flows: Flow[] = [];
    if (isPrimary) flows.push(writesFlow(layout, i, acceptsWrites, rates, readsPerSecond));
    else if (member.role === 'replica') flows.push(readsFlow(layout, i, member, readsPerSecond));
    const upstreamIndex = members.findIndex(({ id }) => id === findUpstream(member, cluster));
    if (!isPrimary && upstreamIndex >= 0) flows.push(walFlow(layout, upstreamIndex, i, member));
    return flows;
  });
}

function writesFlow(
  layout: DiagramLayout,
  index: number,
  acceptsWrites: boolean,
  rates: StatementRates | null,
  readsPerSecond: number | null,
): Flow {
  const readsSuffix = readsPerSecond !== null && readsPerSecond > 0 ? ` · ${formatRate(readsPerSecond)} reads/s` : '';
  return {
    key: 'writes',
    kind: 'writes',
    arrow: computeRouterArrow(layout, index, 'writes'),
    state: acceptsWrites ? ((rates?.writes ?? 0) > 0 ? 'flowing' : 'still') : 'broken',
    label: acceptsWrites ? `${formatRate(rates?.writes ?? null)} writes/s${readsSuffix}` : 'no writes yet',
  };
}

/** A broken arrow to the former primary, shown while the cluster has no primary. */
function blockedWritesFlow(layout: DiagramLayout, index: number, queuedStatements: number): Flow {
  const label = queuedStatements > 0 ? `no writes · ${pluralize(queuedStatements, 'statement')} waiting` : 'no writes';
  return { key: 'writes', kind: 'writes', arrow: computeRouterArrow(layout, index, 'writes'), state: 'broken', label };
}

function readsFlow(layout: DiagramLayout, index: number, member: MemberStatus, readsPerSecond: number | null): Flow {
  const running = member.state === 'running';
  return {
    key: `reads-${member.id}`,
    kind: 'reads',
    arrow: computeRouterArrow(layout, index, 'reads'),
    state: running ? ((readsPerSecond ?? 0) > 0 ? 'flowing' : 'still') : 'broken',
    label: running ? `${formatRate(readsPerSecond)} reads/s` : null,
  };
}

function walFlow(layout: DiagramLayout, upstreamIndex: number, index: number, member: MemberStatus): Flow {
  const state = getWalFlowState(member);
  const isCopying = member.state === 'cloning' || member.state === 'rewinding';
  const usesSharedPath = state === 'flowing' && !isCopying && member.cascade === undefined;
  const arrow = computeReplicationArrow(layout, upstreamIndex, index, usesSharedPath ? 'shared' : 'separate');
  // The stacked layout has no space for a label. The member's card shows the same information.
  const label = layout.kind === 'columns' ? walLabel(member) : null;
  return { key: `wal-${member.id}`, kind: isCopying ? 'copy' : 'wal', arrow, state, label };
}

function getWalFlowState(member: MemberStatus): Flow['state'] {
  if (member.state === 'cloning' || member.state === 'rewinding') return 'flowing';
  if (
    member.role !== 'replica' ||
    member.state !== 'running' ||
    member.detail !== null ||
    member.cascade?.from === null
  )
    return 'broken';
  return isLagging(member) ? 'lagging' : 'flowing';
}

/** A healthy stream has no label, because the replica's card shows its lag. */
function walLabel(member: MemberStatus): string | null {
  if (member.detail !== null || member.state !== 'running') return member.detail ?? member.state;
  return isLagging(member) ? 'lagging' : null;
}

function Arrows({ layout, flows }: { readonly layout: DiagramLayout; readonly flows: readonly Flow[] }): JSX.Element {
  return (
    <svg class="arrows" width={layout.width} height={layout.height} aria-hidden="true">
      <defs>
        {(['writes', 'reads', 'wal', 'copy', 'lagging', 'broken'] as const).map(kind => (
          <marker
            key={kind}
            id={`head-${kind}`}
            class={`head flow-${kind}`}
            viewBox="0 0 8 8"
            refX="6"
            refY="4"
            markerWidth="8"
            markerHeight="8"
            markerUnits="userSpaceOnUse"
            orient="auto"
          >
            <path d="M0 0 8 4 0 8z" />
          </marker>
        ))}
      </defs>
      {flows.map(flow => (
        <g key={flow.key} class={`flow flow-${flow.kind} flow-${flow.state}`}>
          <path class="track" d={flow.arrow.path} marker-end={`url(#head-${arrowheadKind(flow)})`} />
          {flow.state !== 'broken' && flow.state !== 'still' && <path class="pulse" d={flow.arrow.path} />}
        </g>
      ))}
    </svg>
  );
}

function arrowheadKind(flow: Flow): string {
  return flow.state === 'lagging' || flow.state === 'broken' ? flow.state : flow.kind;
}

function FlowLabel({ flow, maxWidth }: { readonly flow: Flow; readonly maxWidth: number }): JSX.Element {
  return (
    <span
      class={`flow-label flow-${flow.kind} flow-${flow.state}`}
      style={{ ...positionStyle(flow.arrow.labelCenter), maxWidth: `${maxWidth}px` }}
    >
      {flow.label}
    </span>
  );
}

function Legend(): JSX.Element {
  return (
    <ul class="legend topology-legend">
      <li class="key-writes">writes, all to the primary</li>
      <li class="key-reads">reads, spread over replicas</li>
      <li class="key-wal">WAL, to each replica</li>
    </ul>
  );
}
