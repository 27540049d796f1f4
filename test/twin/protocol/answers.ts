// Tells a client of the protocol fuzzer when it has all the answers to its messages, so that it needs no sleep.
//
// Source: https://www.postgresql.org/docs/current/protocol-flow.html

import type { Message } from '../scenario.ts';
import { BAD_ROW } from './generate.ts';

/** For each type of message, the types of the messages that can end its answer. `G` is CopyInResponse. */
const LAST_TYPES: Readonly<Record<string, string>> = {
  P: '1E',
  B: '2E',
  C: '3E',
  D: 'TnE',
  E: 'CIsEG',
  S: 'Z',
  Q: 'ZG',
};

/**
 * Matches the received messages to the sent ones. `causes` has the index of the sent message for each received one. The
 * verdict is `invalid` if the client has broken the protocol, by sending another message among COPY data, or by
 * relying on a portal that it has not bound.
 */
export function matchAnswers(
  sent: readonly Message[],
  received: readonly Buffer[],
): { readonly verdict: 'answered' | 'outstanding' | 'invalid'; readonly causes: readonly number[] } {
  const causes: number[] = [];
  let isSkipping = false;
  let copyStartedBy: string | null = null;
  for (const [i, message] of sent.entries()) {
    let type: string = message.type;
    if (copyStartedBy !== null) {
      if ('PBCDEQ'.includes(type)) return { verdict: 'invalid', causes };
      if (type !== 'c' && type !== 'f' && !(message.type === 'd' && message.text === BAD_ROW)) continue;
      type = copyStartedBy;
    }
    const lastTypes = LAST_TYPES[type];
    if (lastTypes === undefined || (isSkipping && type !== 'S')) continue;
    let answer: string;
    do {
      const frame = received[causes.length];
      if (frame === undefined) return { verdict: 'outstanding', causes };
      answer = String.fromCharCode(frame[0]!);
      causes.push(i);
    } while (!lastTypes.includes(answer));
    const mayHaveFailed = answer === 'G' || received[causes.length - 1]!.toString().endsWith('E');
    if (type === 'Q' && mayHaveFailed && !bindsBeforeUse(sent.slice(i + 1))) return { verdict: 'invalid', causes };
    isSkipping = answer === 'E';
    copyStartedBy = answer === 'G' ? type : null;
  }
  return { verdict: 'answered', causes };
}

/** Returns true if each use of the unnamed portal follows its Bind with no Sync or Query in between. */
function bindsBeforeUse(messages: readonly Message[]): boolean {
  let isBound = false;
  return messages.every(message => {
    if (message.type === 'S' || message.type === 'Q') isBound = false;
    isBound ||= message.type === 'B' && message.portal === '';
    return (
      isBound ||
      !(message.type === 'E'
        ? message.portal === ''
        : message.type === 'D' && message.of === 'P' && message.name === '')
    );
  });
}
