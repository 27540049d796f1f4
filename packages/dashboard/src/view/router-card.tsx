// The card that shows the router in the topology diagram.

import type { ComponentChildren, JSX } from 'preact';
import { useState } from 'preact/hooks';
import type { StatusDocument } from '../../../server/src/api/types.ts';
import { formatCount, formatPercent, formatRate } from '../model/format.ts';
import type { StatementRates } from '../model/samples.ts';
import type { Rect } from '../model/topology.ts';
import { Icon } from './icons.tsx';
import { positionStyle } from './position.ts';

/**
 * Shows the router's address, its clients, its statement rates, and the number of statements that are "held" (queued
 * until a primary or a fresh replica is available).
 */
export function RouterCard({
  rect,
  status,
  rates,
}: {
  readonly rect: Rect;
  readonly status: StatusDocument;
  readonly rates: StatementRates | null;
}): JSX.Element {
  const { router, endpoints } = status;
  const replicaShare = status.reads?.replicaShare ?? null;
  return (
    <article class={`card router${router.held > 0 ? ' holding' : ''}`} style={positionStyle(rect)}>
      <header>
        <h3>Router</h3>
        <CopyableAddress address={endpoints.router} />
      </header>
      <dl class="figures">
        <Figure name="Clients">{formatCount(router.clients)}</Figure>
        <Figure name="Writes/s" highlight="writes">
          {formatRate(rates?.writes ?? null)}
        </Figure>
        <Figure name="Reads/s" highlight="reads">
          {formatRate(rates?.readsTotal ?? null)}
        </Figure>
        <Figure name="On replicas">
          <span title="Of the last minute's reads, not counting those in write transactions">
            {replicaShare === null ? '–' : formatPercent(replicaShare)}
          </span>
        </Figure>
        <Figure name="Waiting" highlight={router.held > 0 ? 'held' : undefined}>
          {formatCount(router.held)}
        </Figure>
      </dl>
    </article>
  );
}

interface FigureProps {
  readonly name: string;
  readonly highlight?: 'writes' | 'reads' | 'held' | undefined;
  readonly children: ComponentChildren;
}

function Figure({ name, highlight, children }: FigureProps): JSX.Element {
  return (
    <div class={highlight ? `tint-${highlight}` : undefined}>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

function CopyableAddress({ address }: { readonly address: string }): JSX.Element {
  const [copied, setCopied] = useState(false);
  const copy = async (): Promise<void> => {
    await navigator.clipboard.writeText(address);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <button type="button" class="address" onClick={() => void copy()} title={`Copy ${address}`}>
      <code>{address}</code>
      <Icon name={copied ? 'check' : 'copy'} />
      <span class="visually-hidden" role="status">
        {copied ? 'copied' : ''}
      </span>
    </button>
  );
}
