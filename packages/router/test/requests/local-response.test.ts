import { readFrameSize } from '@understudy/wire';
import { describe, expect, it } from 'vitest';
import {
  type EncodedStatementResult,
  encodeCommandTag,
  encodeResult,
  writeLocalResponse,
} from '../../src/requests/local-response.ts';
import { requestFromSql } from '../requests.ts';

describe('writeLocalResponse', () => {
  it('a local response has every message that PostgreSQL would send', () => {
    const request = requestFromSql('show understudy.route');
    const types = (result: EncodedStatementResult): string => {
      let found = '';
      const add = (bytes: Buffer): void => {
        for (let at = 0; at < bytes.length; at += readFrameSize(bytes, at)) found += String.fromCharCode(bytes[at]!);
      };
      writeLocalResponse(request, [result], { add });
      return found;
    };
    expect(types(encodeResult({ columns: ['a'], rows: [['1']], tag: 'SHOW' }))).toBe('TDC');
    expect(types(encodeCommandTag('SET'))).toBe('C');
  });
});
