import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { GSSENC_REQUEST } from '../../../test/support/wire-messages.ts';
import {
  encodeCancelRequest,
  encodeStartupMessage,
  negotiateProtocol,
  ProtocolError,
  readStartupPacket,
  SSL_REQUEST,
} from '../src/index.ts';

const packet = (data: Buffer): unknown => {
  const read = readStartupPacket(data);
  return read.kind === 'packet' ? read.packet : read.kind;
};

describe('the startup phase', () => {
  it('reads each kind of packet and reports its size', () => {
    const parameters = new Map([
      ['user', 'ann'],
      ['database', 'blog'],
    ]);
    expect(packet(SSL_REQUEST)).toEqual({ kind: 'ssl' });
    expect(packet(GSSENC_REQUEST)).toEqual({ kind: 'gssenc' });
    expect(packet(encodeStartupMessage(parameters, 2))).toEqual({ kind: 'startup', minor: 2, parameters });
    for (const bytes of [4, 32, 256]) {
      const key = { processId: 99, secret: Buffer.alloc(bytes, 5) };
      expect(packet(encodeCancelRequest(key))).toEqual({ kind: 'cancel', key });
    }
    const read = readStartupPacket(Buffer.concat([SSL_REQUEST, Buffer.from('more')]));
    expect(read).toMatchObject({ kind: 'packet', bytes: 8 });
  });

  it('reports a partial packet at every split point', () => {
    const whole = encodeStartupMessage(new Map([['user', 'ann']]));
    for (let n = 0; n < whole.length; n++) expect(packet(whole.subarray(0, n))).toBe('partial');
  });

  it('refuses what cannot be a startup packet as soon as that is certain', () => {
    expect(() => readStartupPacket(Buffer.from('GET / HTTP/1.1\r\n\r\n'))).toThrow(/length of startup packet/);
    expect(() => readStartupPacket(Buffer.from([0, 0, 0, 7, 0, 3, 0, 0]))).toThrow(ProtocolError);
    expect(() => readStartupPacket(Buffer.from([0, 0, 0, 9, 0, 2, 0, 0]))).toThrow(/protocol 2\.0/);
    const unterminated = encodeStartupMessage(new Map([['user', 'ann']]));
    unterminated[unterminated.length - 1] = 1;
    expect(() => readStartupPacket(unterminated)).toThrow(ProtocolError);
  });

  it('never crashes on random bytes', async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 64 }), bytes => {
        try {
          readStartupPacket(Buffer.from(bytes));
        } catch (error) {
          expect(error).toBeInstanceOf(ProtocolError);
        }
      }),
      { seed: 4, numRuns: 2000 },
    );
  });

  it('negotiates 3.2 and lists the unknown options', () => {
    const options = new Map([
      ['user', 'ann'],
      ['_pq_.grease', 'x'],
    ]);
    expect(negotiateProtocol(0, new Map())).toEqual({ minor: 0, unknownOptions: [], mustNotifyClient: false });
    expect(negotiateProtocol(2, new Map())).toEqual({ minor: 2, unknownOptions: [], mustNotifyClient: false });
    expect(negotiateProtocol(9999, options)).toEqual({
      minor: 2,
      unknownOptions: ['_pq_.grease'],
      mustNotifyClient: true,
    });
  });
});
