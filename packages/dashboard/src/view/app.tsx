// The root component, which lays out the panels and shows the open dialog.

import type { JSX } from 'preact';
import { status } from '../state/store.ts';
import { LagChart, TrafficChart } from './charts.tsx';
import { Dialogs } from './dialogs.tsx';
import { Elections } from './elections.tsx';
import { Events } from './events.tsx';
import { Header } from './header.tsx';
import { Room } from './room.tsx';
import { Statements } from './statements.tsx';
import { Topology } from './topology.tsx';
import { Tour } from './tour.tsx';
import { Verdict } from './verdict.tsx';

/** With up to this many members, the diagram fits beside the event column. */
const BESIDE_MAX = 4;

export function App(): JSX.Element {
  return (
    <>
      <Header />
      <div class="wide">
        <Tour />
      </div>
      <main class={(status.value?.members.length ?? 0) > BESIDE_MAX ? 'many' : undefined}>
        <Verdict />
        <Topology />
        <LagChart />
        <TrafficChart />
        <div class="beside">
          <Elections />
          <Room />
          <Events />
        </div>
      </main>
      <div class="wide">
        <Statements />
      </div>
      <Dialogs />
    </>
  );
}
