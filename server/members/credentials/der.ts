/**
 * The small subset of ASN.1 DER (X.690) that certificates need. Each value is a tag, a length and the content. The
 * decoder does not validate, so pass it only certificates that have been parsed already.
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** A length below this takes one byte. Otherwise the first byte has this bit set, and counts the length's bytes. */
const LONG_LENGTH = 0x80;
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
  const text = date.toISOString().replaceAll(/[-:T]|\.\d+/g, "");
  return date.getUTCFullYear() < FIRST_LONG_YEAR
    ? der(DER_TAG.utcTime, Buffer.from(text.slice(2)))
    : der(DER_TAG.generalizedTime, Buffer.from(text));
}

/** Locates the content of the first value in a buffer. */
function boundsOf(value: Buffer): { start: number; end: number } {
  const first = value.readUInt8(1);
  if (first < LONG_LENGTH) return { start: 2, end: 2 + first };
  const lengthBytes = first - LONG_LENGTH;
  return { start: 2 + lengthBytes, end: 2 + lengthBytes + value.readUIntBE(2, lengthBytes) };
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
