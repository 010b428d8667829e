/**
 * The small subset of ASN.1 DER (X.690) that certificates need. Each value is a tag, a length and the content. The
 * decoder does not validate, so pass it only certificates that have been parsed already.
 *
 * ```text
 * 04 02 ab cd        an octet string of 2 bytes (short length)
 * 04 82 01 00 ...    an octet string of 256 bytes (long length, itself 2 bytes)
 * ```
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** A length below this takes one byte. Otherwise the first byte has this bit set, and counts the length's bytes. */
const LONG_LENGTH = 0x80;
/** The tag and the first length byte. */
const HEADER_BYTES = 2;
/** RFC 5280 writes earlier years with two digits. */
const FIRST_LONG_YEAR = 2050;
/** The ASN.1 tags that a certificate needs. */
export const DER_TAG = {
  boolean: 0x01,
  integer: 0x02,
  bits: 0x03,
  octets: 0x04,
  oid: 0x06,
  text: 0x0c,
  utcTime: 0x17,
  generalizedTime: 0x18,
  sequence: 0x30,
  set: 0x31,
  // Context-specific tags. Their meaning depends on the enclosing structure, so two may have the same value.
  keyId: 0x80,
  dnsName: 0x82,
  ipAddress: 0x87,
  version: 0xa0,
  permitted: 0xa0,
  extensions: 0xa3,
} as const;

/** Encodes one value of less than 64 kB. */
export function der(tag: number, ...parts: Uint8Array[]): Buffer {
  const content = Buffer.concat(parts);
  return Buffer.concat([Uint8Array.of(tag, ...encodeLength(content.length)), content]);
}

function encodeLength(length: number): number[] {
  if (length < LONG_LENGTH) return [length];
  if (length <= 0xff) return [LONG_LENGTH | 1, length];
  return [LONG_LENGTH | 2, length >> 8, length & 0xff];
}

export function sequence(...parts: Uint8Array[]): Buffer {
  return der(DER_TAG.sequence, ...parts);
}

/** Encodes a time, to the second. */
export function derTime(date: Date): Buffer {
  // 2030-01-02T03:04:05.678Z becomes 20300102030405Z.
  const text = date.toISOString().replaceAll(/[-:T]|\.\d+/g, "");
  return date.getUTCFullYear() < FIRST_LONG_YEAR
    ? der(DER_TAG.utcTime, Buffer.from(text.slice(2)))
    : der(DER_TAG.generalizedTime, Buffer.from(text));
}

/** Locates the content of the first value in a buffer. */
function boundsOf(value: Buffer): { start: number; end: number } {
  const first = value.readUInt8(1);
  if (first < LONG_LENGTH) return { start: HEADER_BYTES, end: HEADER_BYTES + first };
  const lengthBytes = first - LONG_LENGTH;
  const start = HEADER_BYTES + lengthBytes;
  return { start, end: start + value.readUIntBE(HEADER_BYTES, lengthBytes) };
}

/** Returns the content of a valid DER value, without its tag and length. */
export function derContent(value: Buffer): Buffer {
  const { start, end } = boundsOf(value);
  return value.subarray(start, end);
}

/** Returns the encoded elements of a valid sequence; none if it is absent. */
export function derElements(sequence: Buffer | undefined): Buffer[] {
  const elements: Buffer[] = [];
  if (sequence === undefined) return elements;
  let rest = derContent(sequence);
  while (rest.length > 0) {
    const { end } = boundsOf(rest);
    elements.push(rest.subarray(0, end));
    rest = rest.subarray(end);
  }
  return elements;
}
