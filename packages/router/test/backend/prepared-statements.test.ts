import { FrontendMessageType } from '@understudy/wire';
import { describe, expect, it } from 'vitest';
import {
  type ClientPreparedStatement,
  escapeReservedStatementName,
  restoreClientStatementNamesInError,
} from '../../src/backend/prepared-statements.ts';

describe('prepared statement names', () => {
  const statement = {
    clientName: 's1',
    backendStatement: { backendStatementName: 'understudy_7' },
    conflictsWith: null,
    deallocates: null,
  } as ClientPreparedStatement;

  it("errors use the client's statement names", () => {
    const fields = {
      severity: 'ERROR',
      code: '26000',
      message: 'prepared statement "understudy_7" does not exist',
    } as const;
    expect(
      restoreClientStatementNamesInError(fields, [{ type: FrontendMessageType.bind, statement }])?.toString('latin1'),
    ).toContain('prepared statement "s1" does not exist');
    expect(
      restoreClientStatementNamesInError({ ...fields, code: '22012' }, [{ type: FrontendMessageType.bind, statement }]),
    ).toBeNull();
  });

  it("a client cannot refer to the router's statement names", () => {
    expect(escapeReservedStatementName('understudy_7')).not.toBe('understudy_7');
    expect(escapeReservedStatementName('mine')).toBe('mine');
  });
});
