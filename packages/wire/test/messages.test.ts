import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { readParse } from '../../../test/support/wire-messages.ts';
import {
  backend,
  encodeErrorResponse,
  encodeNoticeResponse,
  frontend,
  ProtocolError,
  readErrorFields,
} from '../src/index.ts';

const text = fc.string({ unit: 'binary' }).map(s => s.replaceAll('\0', ''));
/** Names are latin1: one character per byte. */
const name = fc.string({ unit: fc.integer({ min: 1, max: 255 }).map(c => String.fromCharCode(c)) });

describe('frontend messages', () => {
  it('reads what it writes', async () => {
    await fc.assert(
      fc.property(text, name, name, fc.array(fc.nat()), fc.nat(), (sql, statement, portal, types, maxRows) => {
        expect(frontend.readQuery(frontend.encodeQuery(sql))).toBe(sql);
        expect(readParse(frontend.encodeParse(statement, sql, types))).toEqual({
          name: statement,
          text: sql,
          parameterTypes: types,
        });
        expect(frontend.readBindNames(frontend.encodeBind(portal, statement, ['1', null]))).toEqual({
          portal,
          statement,
        });
        for (const kind of ['statement', 'portal'] as const) {
          expect(frontend.readDescribeOrCloseTarget(frontend.encodeDescribe({ kind, name: statement }))).toEqual({
            kind,
            name: statement,
          });
          expect(frontend.readDescribeOrCloseTarget(frontend.encodeClose({ kind, name: portal }))).toEqual({
            kind,
            name: portal,
          });
        }
        expect(frontend.readExecute(frontend.encodeExecute(portal, maxRows))).toEqual({ portal, maxRows });
      }),
      { seed: 2 },
    );
  });

  it('renames statements and leaves the rest of the message unchanged', async () => {
    await fc.assert(
      fc.property(name, name, text, (before, after, value) => {
        const parse = frontend.encodeParse(before, value, [23]);
        expect(frontend.encodeParseWithName(after, parse.subarray(parse.indexOf(0, 5) + 1))).toEqual(
          frontend.encodeParse(after, value, [23]),
        );
        const chunk = Buffer.concat([frontend.SYNC, frontend.encodeQuery(value)]);
        expect(frontend.convertQueryToParse(chunk, frontend.SYNC.length, chunk.length)).toEqual(
          frontend.encodeParse('', value),
        );
      }),
      { seed: 3 },
    );
  });

  it('rejects strings that contain a zero byte', () => {
    expect(() => frontend.encodeQuery('select 1\0; drop table t')).toThrow(ProtocolError);
    expect(() => frontend.encodeParse('a\0b', 'select 1')).toThrow(ProtocolError);
  });
});

describe('backend messages', () => {
  it('reads what it writes', () => {
    expect(backend.readReadyForQuery(backend.READY_FOR_QUERY.T)).toBe('T');
    expect(backend.encodeCommandComplete('INSERT 0 1').toString('latin1')).toBe('C\0\0\0\x0fINSERT 0 1\0');
    expect(backend.readParameterStatus(backend.encodeParameterStatus('TimeZone', 'UTC'))).toEqual({
      name: 'TimeZone',
      value: 'UTC',
    });
    expect(backend.readDataRow(backend.encodeDataRow(['a', null, 'ü']))).toEqual(['a', null, 'ü']);
    expect(backend.readAuthentication(backend.encodeAuthenticationSasl(['A', 'B']))).toEqual({
      kind: 'sasl',
      mechanisms: ['A', 'B'],
    });
    expect(backend.readAuthentication(backend.AUTHENTICATION_OK)).toEqual({ kind: 'ok' });
    const key = { processId: 7, secret: Buffer.alloc(32, 9) };
    expect(backend.readBackendKeyData(backend.encodeBackendKeyData(key))).toEqual(key);
  });

  it('rejects truncated or invalid messages', () => {
    expect(() => backend.readDataRow(backend.encodeDataRow(['abc']).subarray(0, 12))).toThrow(ProtocolError);
    expect(() =>
      backend.readBackendKeyData(backend.encodeBackendKeyData({ processId: 1, secret: Buffer.alloc(3) })),
    ).toThrow(ProtocolError);
    expect(() => backend.readReadyForQuery(Buffer.from('Z\0\0\0\x05X', 'latin1'))).toThrow(ProtocolError);
  });

  it('writes and reads error fields', () => {
    const fields = { severity: 'ERROR', code: '08007', message: 'outcome unknown', detail: 'd', hint: 'h' } as const;
    expect(readErrorFields(encodeErrorResponse(fields))).toEqual(fields);
    expect(readErrorFields(encodeNoticeResponse({ severity: 'WARNING', code: '01000', message: 'a\0b' })).message).toBe(
      'a\uFFFDb',
    );
    expect(() => readErrorFields(encodeErrorResponse(fields).subarray(0, 20))).toThrow(ProtocolError);
  });
});
