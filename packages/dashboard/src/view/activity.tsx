// The panel with the clients of all routers and servers. It refreshes only on request, so that no row moves under the
// pointer.

import { signal } from '@preact/signals';
import {
  type ActivityAction,
  type ActivityResponse,
  type ClientGroup,
  describeActivityGaps,
  describeBlocked,
  describeState,
  type SessionActivity,
} from '@understudy/core/activity';
import type { JSX } from 'preact';
import { fetchActivity, stopActivity } from '../api/client.ts';
import { formatDuration, formatTimeOfDay } from '../model/format.ts';
import { apiToken, askForToken, onLock } from '../state/store.ts';
import { Modal } from './modal.tsx';
import { StatementTable } from './statements.tsx';

/** A longer list begins with counts, and is cut off here. */
const MAX_ROWS = 100;

const activity = signal<(ActivityResponse & { readonly listedAtMs: number }) | null>(null);
const shownGroup = signal<ClientGroup | null>(null);
/** The outcome of the last action, or the text of the last error. */
const notice = signal('');
const sessionToStop = signal<SessionActivity | null>(null);

onLock(() => {
  activity.value = shownGroup.value = sessionToStop.value = null;
  notice.value = '';
});

/** `outcome` is that of the action before, and is shown together with the new list. */
async function load(group = shownGroup.value, outcome = ''): Promise<void> {
  if (apiToken.value === null) return askForToken();
  const filter = group && { application: group.application, ...(group.address && { address: group.address }) };
  const result = await fetchActivity({ ...filter, limit: String(MAX_ROWS) }).catch((error: Error) => error);
  if (apiToken.value === null) return;
  activity.value = result instanceof Error ? null : { ...result, listedAtMs: Date.now() };
  shownGroup.value = group;
  notice.value = `${outcome} ${result instanceof Error ? result.message : describeActivityGaps(result)}`.trim();
}

async function stop(action: ActivityAction, session: SessionActivity): Promise<void> {
  sessionToStop.value = null;
  const { id, clientAddress, state, stateTag, transactionTag } = session;
  const listedAs = { state, stateTag, transactionTag };
  const request = { action, ids: [id], address: clientAddress || undefined, listedAs };
  const { message } = await stopActivity(request).catch((error: Error) => error);
  await load(shownGroup.value, message);
}

export function ActivityPanel(): JSX.Element {
  return (
    <section class="panel activity" aria-labelledby="activity-title">
      <header class="panel-head">
        <h2 id="activity-title">Clients</h2>
        <span class="aside" role="status">
          {notice.value || 'of all routers and servers; statements have no literals'}
          {activity.value && ` (listed at ${formatTimeOfDay(activity.value.listedAtMs)})`}
        </span>
        {shownGroup.value && (
          <button type="button" class="button" onClick={() => void load(null)}>
            All clients
          </button>
        )}
        <button type="button" class="button" onClick={() => void load()}>
          {activity.value ? 'Refresh' : 'Show'}
        </button>
      </header>
      {activity.value && <ClientList {...activity.value} />}
      {sessionToStop.value && <StopDialog session={sessionToStop.value} />}
    </section>
  );
}

function ClientList({ total, groups, sessions }: ActivityResponse): JSX.Element {
  if (total === 0) return <p class="empty">There is no client.</p>;
  return (
    <>
      {total > sessions.length && (
        <>
          <StatementTable
            label="Clients by application and address"
            columns={['Application', 'Address', 'Clients', 'Active', 'Idle in transaction', 'Pinned', 'Action']}
            isEmpty={false}
          >
            {groups.map(group => (
              <GroupRow key={`${group.address} ${group.application}`} group={group} />
            ))}
          </StatementTable>
          <p class="empty">{`The first ${sessions.length} of ${total} clients:`}</p>
        </>
      )}
      <StatementTable
        label="Clients, with blockers and old transactions first"
        columns={['ID', 'Client', 'Role', 'Statement', 'State', 'Blocks', 'Transaction', 'Action']}
        isEmpty={false}
      >
        {sessions.map(session => (
          <SessionRow key={`${session.proxy} ${session.id}`} session={session} />
        ))}
      </StatementTable>
    </>
  );
}

function GroupRow({ group }: { readonly group: ClientGroup }): JSX.Element {
  return (
    <tr>
      <td>{group.application}</td>
      <td>{group.address}</td>
      <td>{group.clients}</td>
      <td>{group.active}</td>
      <td>{group.idleInTransaction}</td>
      <td>{group.pinned}</td>
      <td>
        <button type="button" class="button" onClick={() => void load(group)}>
          List
        </button>
      </td>
    </tr>
  );
}

function TwoLines({ first, second }: { readonly first: string; readonly second: string }): JSX.Element {
  return (
    <td>
      {first}
      <div class="aside">{second}</div>
    </td>
  );
}

function SessionRow({ session }: { readonly session: SessionActivity }): JSX.Element {
  const { proxy, backends, pins, transactionAgeMs } = session;
  return (
    <tr>
      <TwoLines first={session.id} second={proxy === null ? '' : [proxy, ...backends].join(' ')} />
      <TwoLines first={session.application} second={session.clientAddress} />
      <TwoLines first={session.role} second={session.database} />
      <td>
        <code title={session.statement}>{session.statement}</code>
      </td>
      <TwoLines
        first={describeState(session)}
        second={`${formatDuration(session.stateAgeMs)}${pins.length > 0 ? `, pinned by ${pins.join(', ')}` : ''}`}
      />
      <td>{describeBlocked(session)}</td>
      <td>{transactionAgeMs === null ? '' : formatDuration(transactionAgeMs)}</td>
      <td>
        <button
          type="button"
          class="button"
          onClick={() => {
            sessionToStop.value = session;
          }}
        >
          Stop…
        </button>
      </td>
    </tr>
  );
}

function StopDialog({ session }: { readonly session: SessionActivity }): JSX.Element {
  const close = (): void => {
    sessionToStop.value = null;
  };
  return (
    <Modal title={`Stop client ${session.id}?`} onClose={close}>
      <p>
        {`${session.application || 'A client'} at ${session.clientAddress}, as ${session.role} in ${session.database}, was listed as ${describeState(session)}: `}
        <code>{session.statement || 'no statement yet'}</code>
      </p>
      <p>
        A cancel fails that statement. Terminating rolls that transaction back and disconnects the client. If the client
        has gone on with other work, nothing is stopped.
      </p>
      <div class="dialog-actions">
        <button type="button" class="button" onClick={close}>
          Close
        </button>
        <button
          type="button"
          class="button"
          disabled={session.state !== 'active'}
          onClick={() => void stop('cancel', session)}
        >
          Cancel statement
        </button>
        <button type="button" class="button button-danger" onClick={() => void stop('terminate', session)}>
          Terminate session
        </button>
      </div>
    </Modal>
  );
}
