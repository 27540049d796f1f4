// The dialog that asks for the API token. Every operation that changes the cluster needs the token.

import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { findTokenRefusal } from '../api/client.ts';
import type { DashboardOperation } from '../api/operation.ts';
import { activeDialog, apiToken, closeDialog } from '../state/store.ts';
import { Icon } from './icons.tsx';
import { Modal } from './modal.tsx';

/** Asks for the operator's token, and lets the API check it. */
export function UnlockDialog({
  pendingOperation,
  reason,
}: {
  readonly pendingOperation: DashboardOperation | null;
  readonly reason: string | null;
}): JSX.Element {
  const [text, setText] = useState('');
  const [refusal, setRefusal] = useState(reason);
  const unlock = async (event: Event): Promise<void> => {
    event.preventDefault();
    const entered = text.trim();
    if (entered === '') return;
    const dialog = activeDialog.value;
    const found = await findTokenRefusal(entered);
    setRefusal(found);
    // The user may have cancelled during the check.
    if (found !== null || activeDialog.value !== dialog) return;
    apiToken.value = entered;
    activeDialog.value = pendingOperation ? { kind: 'confirm', operation: pendingOperation } : { kind: 'none' };
  };
  return (
    <Modal title="Unlock this page" onClose={closeDialog}>
      {refusal && (
        <p class="callout tone-danger" role="alert">
          {refusal}
        </p>
      )}
      <p>
        Enter the cluster's token. It is the value of <code>token</code> in <code>secrets.json</code> in the data
        directory. The dashboard link that <code>understudy up</code> prints in a terminal already contains it. A proxy
        for external servers has the <code>UNDERSTUDY_TOKEN</code> with which it was started.
      </p>
      <form onSubmit={event => void unlock(event)}>
        <label class="field">
          Token
          <input
            type="password"
            autocomplete="off"
            spellcheck={false}
            value={text}
            onInput={event => setText(event.currentTarget.value)}
            autofocus
          />
        </label>
        <p class="aside">It is kept until this tab is closed.</p>
        <div class="dialog-actions">
          <button type="button" class="button" onClick={closeDialog}>
            Cancel
          </button>
          <button type="submit" class="button button-primary" disabled={text.trim() === ''}>
            <Icon name="unlock" /> Unlock
          </button>
        </div>
      </form>
    </Modal>
  );
}
