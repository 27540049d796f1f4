// The panel with what runs on all members. It refreshes only on request, so that no row moves under the pointer.

import { signal } from '@preact/signals';
import { describeActivityGaps, describeBlocked } from '@understudy/core/cluster';
import type { JSX } from 'preact';
import type { ActivityAction, ActivityResponse, SessionActivity } from '../../../../server/src/api/types.ts';
import { fetchActivity, stopActivity } from '../../api/client.ts';
import { formatDuration } from '../../model/format.ts';
import { activeDialog, apiToken } from '../../state/store.ts';
import { Modal } from '../modal.tsx';
import { StatementTable } from '../statements.tsx';

const activity = signal<ActivityResponse | null>(null);
/** The outcome of the last action, or the text of the last error. */
const notice = signal('');
const sessionToStop = signal<SessionActivity | null>(null);

async function load(): Promise<void> {
  if (apiToken.value === null) activeDialog.value = { kind: 'unlock', pendingOperation: null, reason: null };
  else
    try {
      activity.value = await fetchActivity();
      notice.value = describeActivityGaps(activity.value.missingMembers, activity.value.hasAllClients);
    } catch (error) {
      activity.value = null;
      notice.value = (error as Error).message;
    }
}

async function stop(action: ActivityAction, id: string): Promise<void> {
  sessionToStop.value = null;
  const { message } = await stopActivity(action, id).catch((error: Error) => error);
  await load();
  notice.value = `${message} ${notice.value}`;
}

export function ActivityPanel(): JSX.Element {
  const sessions = activity.value?.sessions;
  return (
    <section class="panel activity" aria-labelledby="activity-title">
      <header class="panel-head">
        <h2 id="activity-title">Activity</h2>
        <span class="aside" role="status">
          {notice.value || 'what runs on all members, without literals'}
        </span>
        <button type="button" class="button" onClick={() => void load()}>
          {sessions ? 'Refresh' : 'Show'}
        </button>
      </header>
      {sessions?.length === 0 && <p class="empty">Nothing is running.</p>}
      {sessions !== undefined && sessions.length > 0 && (
        <StatementTable
          label="Sessions by age"
          columns={['Process', 'Client', 'Role', 'Database', 'Statement', 'State', 'Blocks', 'Age', 'Action']}
          isEmpty={false}
        >
          {sessions.map(session => (
            <SessionRow key={session.id} session={session} />
          ))}
        </StatementTable>
      )}
      {sessionToStop.value && <StopDialog session={sessionToStop.value} />}
    </section>
  );
}

function SessionRow({ session }: { readonly session: SessionActivity }): JSX.Element {
  return (
    <tr>
      <td>{`${session.member}/${session.pid}`}</td>
      <td>{`${session.clientAddress} ${session.application}`}</td>
      <td>{session.role}</td>
      <td>{session.database}</td>
      <td>
        <code title={session.statement}>{session.statement}</code>
      </td>
      <td>{session.waitEvent === null ? session.state : `waiting (${session.waitEvent})`}</td>
      <td>{describeBlocked(session.blocks, session.blocksReplay)}</td>
      <td>{formatDuration(session.ageMs)}</td>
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

function StopDialog({ session: { id, member, pid, state } }: { readonly session: SessionActivity }): JSX.Element {
  const close = (): void => {
    sessionToStop.value = null;
  };
  return (
    <Modal title={`Stop process ${pid} on ${member}?`} onClose={close}>
      <p>A cancel fails the running statement. Terminating rolls the transaction back and disconnects the client.</p>
      <div class="dialog-actions">
        <button type="button" class="button" onClick={close}>
          Close
        </button>
        <button
          type="button"
          class="button"
          disabled={state.startsWith('idle')}
          onClick={() => void stop('cancel', id)}
        >
          Cancel statement
        </button>
        <button type="button" class="button button-danger" onClick={() => void stop('terminate', id)}>
          Terminate session
        </button>
      </div>
    </Modal>
  );
}
