import { describe, expect, it } from 'vitest';
import { commandTagResult, encodeLocalResponse } from '../../src/requests/local-response.ts';
import { requestFromSql } from '../requests.ts';

describe('encodeLocalResponse', () => {
  it('a local response has every message that PostgreSQL would send', () => {
    const request = requestFromSql('show understudy.route');
    const types = (parts: readonly Buffer[]): string =>
      parts.map(part => String.fromCharCode(part[0] as number)).join('');
    expect(types(encodeLocalResponse(request, [{ columns: ['a'], rows: [['1']], tag: 'SHOW' }]))).toBe('TDC');
    expect(types(encodeLocalResponse(request, [commandTagResult('SET')]))).toBe('C');
  });
});
