import { describe, expect, it } from 'vitest';
import { toCustomerNetwork } from '../../src/auth/addresses.ts';
import { parseProxyHeader } from '../../src/auth/proxy-protocol.ts';

const v2 = (hex: string): Buffer => Buffer.from(`0d0a0d0a000d0a515549540a${hex.replaceAll(' ', '')}`, 'hex');

describe('a PROXY header', () => {
  it.each([
    [Buffer.from('PROXY TCP4 10.0.0.9 10.0.0.1 80 5432\r\n'), '10.0.0.9'],
    [Buffer.from('PROXY TCP6 ::FFFF:a00:9 ::1 80 5432\r\n'), '10.0.0.9'],
    [Buffer.from('PROXY UNKNOWN\r\n'), null],
    [v2('21 11 0010 0a000009 0a000001 0050 1538 04000100'), '10.0.0.9'],
    [v2(`21 21 0024 20010db8${'0'.repeat(23)}1 ${'0'.repeat(32)} 0050 1538`), '2001:db8::1'],
    [v2('20 00 0000'), null],
  ])('is read when it is complete (%#)', (header, host) => {
    for (let length = 0; length < header.length; length++)
      expect(parseProxyHeader(header.subarray(0, length))).toBeNull();
    expect(parseProxyHeader(Buffer.concat([header, Buffer.from('next')]))).toEqual({
      source: host && { host, port: 80 },
      unreadBytes: Buffer.from('next'),
    });
  });

  it.each([
    Buffer.from([0, 0, 0, 8]),
    Buffer.from('PROXY TCP4 ::1 ::1 80 5432\r\n'),
    Buffer.from(`PROXY ${'x'.repeat(120)}`),
    v2('21 11 0002 0a00'),
    v2('31 11 0000'),
  ])('is refused if it is missing or malformed (%#)', data => {
    expect(() => parseProxyHeader(data)).toThrow('PROXY header');
  });
});

it('the addresses of one /64 share a network, wherever `::` stands', () => {
  const addresses = ['2001:db8::1', '2001:db8::5:6:7:8', '2001:0DB8:0:0:1:2:3:4', '2001:db8:0:1::1'];
  expect(addresses.map(toCustomerNetwork)).toEqual(['2001:db8:0:0', '2001:db8:0:0', '2001:db8:0:0', '2001:db8:0:1']);
});
