import { backend } from '@understudy/wire';
import { describe, expect, it } from 'vitest';
import { commandTagResult, encodeLocalResponse } from '../../src/requests/local-response.ts';
import { requestFromSql } from '../requests.ts';

describe('encodeLocalResponse', () => {
  it('a local response has every message that PostgreSQL would send', () => {
    const request = requestFromSql('show understudy.route');
    const types = (parts: readonly Buffer[]): string =>
      parts.map(part => String.fromCharCode(part[0] as number)).join('');
    expect(types(encodeLocalResponse(request, [{ columns: ['a'], rows: [['1']], tag: 'SHOW' }], 'I'))).toBe('TDCZ');
    expect(types(encodeLocalResponse(request, [commandTagResult('SET')], 'T'))).toBe('CZ');
    expect(encodeLocalResponse(request, [commandTagResult('SET')], 'T').at(-1)).toEqual(backend.READY_FOR_QUERY.T);
  });
});
