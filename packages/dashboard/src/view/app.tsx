// The root component, which lays out the panels and shows the open dialog.

import type { ComponentChildren, JSX } from 'preact';
import { activeDialog, clusterStatus } from '../state/store.ts';
import { tourStatus } from '../state/tour.ts';
import { ActivityPanel } from './activity.tsx';
import { CapacityPanel } from './capacity.tsx';
import { LagChart, TrafficChart } from './charts.tsx';
import { ConfirmDialog } from './confirm-dialog.tsx';
import { ElectionsPanel } from './elections-panel.tsx';
import { EventsPanel } from './events.tsx';
import { PageHeader } from './header.tsx';
import { HealthBanner } from './health-banner.tsx';
import { useIsPhone } from './hooks.ts';
import { MemberDialog } from './member-dialog.tsx';
import { ReadsPanel } from './reads.tsx';
import { ServerSummary } from './server-summary.tsx';
import { StatementStatisticsPanel } from './statement-statistics.tsx';
import { StatementsPanel } from './statements.tsx';
import { TopologyPanel } from './topology.tsx';
import { TourPanel } from './tour.tsx';
import { UnlockDialog } from './unlock-dialog.tsx';

/** Renders the open dialog, if any. */
export function ActiveDialog(): JSX.Element | null {
  const dialog = activeDialog.value;
  const cluster = clusterStatus.value;
  switch (dialog.kind) {
    case 'none':
      return null;
    case 'unlock':
      return <UnlockDialog pendingOperation={dialog.pendingOperation} reason={dialog.reason} />;
    case 'confirm':
      return (
        cluster && (
          <ConfirmDialog key={JSON.stringify(dialog.operation)} operation={dialog.operation} status={cluster} />
        )
      );
    case 'member':
      return cluster && <MemberDialog id={dialog.id} status={cluster} />;
    default:
      return dialog satisfies never;
  }
}

/** The page of a proxy for external servers. */
export function ClientsPage(): JSX.Element {
  return (
    <div class="wide" role="main">
      <h1>Understudy proxy</h1>
      <ActivityPanel />
      <ActiveDialog />
    </div>
  );
}

/** With up to this many members, the topology diagram fits beside the events panel or the tour. */
const MAX_MEMBERS_SIDE_BY_SIDE = 4;

export function App(): JSX.Element {
  const isPhone = useIsPhone();
  const hasManyMembers = (clusterStatus.value?.members.length ?? 0) > MAX_MEMBERS_SIDE_BY_SIDE;
  return (
    <>
      <PageHeader />
      <div
        class={`overview ${tourStatus.value === null ? 'without-tour' : 'with-tour'}${hasManyMembers ? ' many' : ''}`}
      >
        <TourPanel />
        <main>
          <HealthBanner />
          {isPhone && tourStatus.value === null && <ServerSummary />}
          <FoldedOnPhone title="Diagram and actions">
            <TopologyPanel />
          </FoldedOnPhone>
          <LagChart />
          <TrafficChart />
          <div class="beside">
            <ElectionsPanel />
            <FoldedOnPhone title="Resource usage">
              <CapacityPanel />
            </FoldedOnPhone>
            <FoldedOnPhone title="Events">
              <EventsPanel />
            </FoldedOnPhone>
          </div>
        </main>
      </div>
      <div class="wide">
        <FoldedOnPhone title="Reads on replicas">
          <ReadsPanel />
        </FoldedOnPhone>
        <ActivityPanel />
        <StatementsPanel />
        <StatementStatisticsPanel />
      </div>
      <ActiveDialog />
    </>
  );
}

/** On a phone, shows only the title of a long panel until the user opens it. */
function FoldedOnPhone({
  title,
  children,
}: {
  readonly title: string;
  readonly children: ComponentChildren;
}): ComponentChildren {
  if (!useIsPhone()) return children;
  return (
    <details class="fold">
      <summary>{title}</summary>
      {children}
    </details>
  );
}
