// Encodes the messages of a scenario in PostgreSQL's wire protocol.

import { FrontendMessageType, frontend, MessageWriter } from '@understudy/wire';
import { encodeCopyFail } from '../support/wire-messages.ts';
import { fillPlaceholders, type Message, type Placeholders } from './scenario.ts';

/** Returns the bytes of a message, with its placeholders replaced. */
export function encodeMessage(message: Message, names: Placeholders): Buffer {
  const text = (template: string): string => fillPlaceholders(template, names);
  switch (message.type) {
    case 'Q':
      return frontend.encodeQuery(text(message.sql));
    case 'P':
      return frontend.encodeParse(message.name, text(message.sql), message.types);
    case 'B':
      return bind(
        message.portal,
        message.statement,
        message.values.map(value => (value === null ? null : text(value))),
        message.binary,
      );
    case 'D':
      return frontend.encodeDescribe({ kind: message.of === 'S' ? 'statement' : 'portal', name: message.name });
    case 'C':
      return frontend.encodeClose({ kind: message.of === 'S' ? 'statement' : 'portal', name: message.name });
    case 'E':
      return frontend.encodeExecute(message.portal, message.maxRows);
    case 'd':
      return new MessageWriter().raw(Buffer.from(text(message.text))).frame(FrontendMessageType.copyData);
    case 'f':
      return encodeCopyFail(message.text);
    case 'c':
      return new MessageWriter().frame(FrontendMessageType.copyDone);
    case 'H':
      return frontend.FLUSH;
    case 'S':
      return frontend.SYNC;
    case 'wait':
      return Buffer.alloc(0);
    default:
      return message satisfies never;
  }
}

function bind(portal: string, statement: string, values: readonly (string | null)[], binary: boolean): Buffer {
  const w = new MessageWriter().cstring(portal).cstring(statement).int16(0).int16(values.length);
  for (const value of values) {
    if (value === null) w.int32(-1);
    else w.int32(Buffer.byteLength(value)).raw(Buffer.from(value));
  }
  return (binary ? w.int16(1).int16(1) : w.int16(0)).frame(FrontendMessageType.bind);
}

/** Returns the number of ReadyForQuery messages that these messages produce. */
export const countExpectedReady = (messages: readonly Message[]): number =>
  messages.filter(({ type }) => type === 'Q' || type === 'S').length;
