// Encodes and decodes ErrorResponse and NoticeResponse messages.

import { MessageReader, MessageWriter } from './bytes.ts';
import { FRAME_HEADER_BYTES } from './frames.ts';
import { BackendMessageType } from './types.ts';

/**
 * Fields of ErrorResponse and NoticeResponse.
 * Source: https://www.postgresql.org/docs/current/protocol-error-fields.html
 */
export interface ErrorFields {
  readonly severity: 'ERROR' | 'FATAL' | 'PANIC' | 'WARNING' | 'NOTICE' | 'DEBUG' | 'INFO' | 'LOG';
  /** SQLSTATE, five characters. */
  readonly code: string;
  readonly message: string;
  readonly detail?: string;
  readonly hint?: string;
  /**
   * The remaining fields (position, routine, table…), by their type byte. The router does not use them, but drivers do.
   */
  readonly others?: ReadonlyMap<number, string>;
}

const SEVERITY = 0x56;
const CODE = 0x43;
const MESSAGE = 0x4d;
const DETAIL = 0x44;
const HINT = 0x48;
/** The severity in the server's locale. */
const LOCALIZED_SEVERITY = 0x53;
const NAMED_FIELDS: readonly number[] = [SEVERITY, LOCALIZED_SEVERITY, CODE, MESSAGE, DETAIL, HINT];

/** Reads an ErrorResponse or NoticeResponse. Throws ProtocolError on a truncated message. */
export function readErrorFields(frame: Buffer, start = 0, end: number = frame.length): ErrorFields {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  const fieldsByType = new Map<number, string>();
  for (let field = reader.byte(); field !== 0; field = reader.byte()) fieldsByType.set(field, reader.cstring());
  // Servers before 9.6 do not send the non-localized severity (field V), so fall back to the localized one.
  const severity = (fieldsByType.get(SEVERITY) ??
    fieldsByType.get(LOCALIZED_SEVERITY) ??
    'ERROR') as ErrorFields['severity'];
  const detail = fieldsByType.get(DETAIL);
  const hint = fieldsByType.get(HINT);
  const requiredFields = {
    severity,
    code: fieldsByType.get(CODE) ?? 'XX000',
    message: fieldsByType.get(MESSAGE) ?? '',
  };
  for (const field of NAMED_FIELDS) fieldsByType.delete(field);
  return {
    ...requiredFields,
    ...(detail === undefined ? {} : { detail }),
    ...(hint === undefined ? {} : { hint }),
    ...(fieldsByType.size === 0 ? {} : { others: fieldsByType }),
  };
}

export function encodeErrorResponse(fields: ErrorFields): Buffer {
  return writeFields(BackendMessageType.errorResponse, fields);
}

export function encodeNoticeResponse(fields: ErrorFields): Buffer {
  return writeFields(BackendMessageType.noticeResponse, fields);
}

/**
 * Replaces zero bytes with U+FFFD. Error messages can contain untrusted text, in which a zero byte would end the field
 * early.
 */
const replaceZeroBytes = (text: string): string => text.replaceAll('\0', '\uFFFD');

function writeFields(type: number, fields: ErrorFields): Buffer {
  const writer = new MessageWriter();
  writer.byte(LOCALIZED_SEVERITY).cstring(fields.severity).byte(SEVERITY).cstring(fields.severity);
  writer.byte(CODE).cstring(fields.code).byte(MESSAGE).cstring(replaceZeroBytes(fields.message));
  if (fields.detail !== undefined) writer.byte(DETAIL).cstring(replaceZeroBytes(fields.detail));
  if (fields.hint !== undefined) writer.byte(HINT).cstring(replaceZeroBytes(fields.hint));
  for (const [field, value] of fields.others ?? []) writer.byte(field).cstring(replaceZeroBytes(value));
  return writer.byte(0).frame(type);
}
