// The root component, which lays out the panels and shows the open dialog.

import type { JSX } from 'preact';
import { status } from '../state/store.ts';
import { LagChart, TrafficChart } from './charts.tsx';
import { Dialogs } from './dialogs.tsx';
import { ElectionsPanel } from './elections.tsx';
import { EventsPanel } from './events.tsx';
import { PageHeader } from './header.tsx';
import { CapacityPanel } from './room.tsx';
import { StatementsPanel } from './statements.tsx';
import { TopologyPanel } from './topology.tsx';
import { TourPanel } from './tour.tsx';
import { HealthBanner } from './verdict.tsx';

/** With up to this many members, the diagram fits beside the event column. */
const MAX_MEMBERS_SIDE_BY_SIDE = 4;

export function App(): JSX.Element {
  return (
    <>
      <PageHeader />
      <div class="wide">
        <TourPanel />
      </div>
      <main class={(status.value?.members.length ?? 0) > MAX_MEMBERS_SIDE_BY_SIDE ? 'many' : undefined}>
        <HealthBanner />
        <TopologyPanel />
        <LagChart />
        <TrafficChart />
        <div class="beside">
          <ElectionsPanel />
          <CapacityPanel />
          <EventsPanel />
        </div>
      </main>
      <div class="wide">
        <StatementsPanel />
      </div>
      <Dialogs />
    </>
  );
}
