/** Version 3.0 of PostgreSQL's protocol. */
export const PG_PROTOCOL_VERSION = 196_608;
/** The code of a first message that requests TLS. */
export const SSL_REQUEST = 80_877_103;
/** The code of a first message that requests GSSAPI encryption. */
export const GSS_REQUEST = 80_877_104;
/** The code of a first message that cancels a query. */
export const CANCEL_REQUEST = 80_877_102;

const ENCODER = new TextEncoder();
const TEXT_OID = 25;

/** The fields of an ErrorResponse. */
export interface ErrorFields {
  readonly severity: "ERROR" | "FATAL";
  readonly sqlState: string;
  readonly message: string;
  readonly detail?: string;
  readonly hint?: string;
}

function framed(type: string, parts: readonly Uint8Array[]): Uint8Array {
  const length = parts.reduce((sum, part) => sum + part.length, 4);
  const bytes = new Uint8Array(length + 1);
  bytes[0] = type.charCodeAt(0);
  new DataView(bytes.buffer).setUint32(1, length);
  let at = 5;
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

function text(value: string): Uint8Array {
  return ENCODER.encode(`${value.replaceAll("\0", "")}\0`);
}

function int32(value: number): Uint8Array {
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setInt32(0, value);
  return bytes;
}

function int16(value: number): Uint8Array {
  const bytes = new Uint8Array(2);
  new DataView(bytes.buffer).setInt16(0, value);
  return bytes;
}

/** Encodes an authentication message. Code 0 without data is AuthenticationOk. */
export function encodeAuthentication(
  code: number,
  data?: Uint8Array,
): Uint8Array {
  return framed("R", data ? [int32(code), data] : [int32(code)]);
}

/** Encodes NegotiateProtocolVersion for version 3.0, with an empty option list. */
export function negotiateVersion(): Uint8Array {
  return framed("v", [int32(0), int32(0)]);
}

/** Encodes ParameterStatus. */
export function parameterStatus(name: string, value: string): Uint8Array {
  return framed("S", [text(name), text(value)]);
}

/** Encodes NotificationResponse. `payload` must be ASCII. */
export function encodeNotification(
  channel: string,
  payload: string,
): Uint8Array {
  return framed("A", [int32(0), text(channel), text(payload)]);
}

/** Encodes ReadyForQuery. The status is always idle: the bridge has no transactions. */
export function readyForQuery(): Uint8Array {
  return framed("Z", [ENCODER.encode("I")]);
}

/** Encodes RowDescription. All columns have the type text. */
export function rowDescription(names: readonly string[]): Uint8Array {
  const columns = names.flatMap((name) => [
    text(name),
    int32(0),
    int16(0),
    int32(TEXT_OID),
    int16(-1),
    int32(-1),
    int16(0),
  ]);
  return framed("T", [int16(names.length), ...columns]);
}

/** Encodes DataRow. */
export function dataRow(values: readonly (string | null)[]): Uint8Array {
  const cells = values.flatMap((value) => {
    if (value === null) return [int32(-1)];
    const bytes = ENCODER.encode(value);
    return [int32(bytes.length), bytes];
  });
  return framed("D", [int16(values.length), ...cells]);
}

/** Encodes CommandComplete. */
export function commandComplete(tag: string): Uint8Array {
  return framed("C", [text(tag)]);
}

/** Encodes EmptyQueryResponse. */
export function emptyQuery(): Uint8Array {
  return framed("I", []);
}

/** Encodes ErrorResponse. The severity `FATAL` ends the session. */
export function errorResponse(fields: ErrorFields): Uint8Array {
  const given: [string, string | undefined][] = [
    ["S", fields.severity],
    ["V", fields.severity],
    ["C", fields.sqlState],
    ["M", fields.message],
    ["D", fields.detail],
    ["H", fields.hint],
  ];
  const parts = given.flatMap(([letter, value]) =>
    value === undefined ? [] : [ENCODER.encode(letter), text(value)]
  );
  return framed("E", [...parts, new Uint8Array(1)]);
}

/** Joins messages into one write. */
export function concatMessages(messages: readonly Uint8Array[]): Uint8Array {
  const bytes = new Uint8Array(
    messages.reduce((sum, message) => sum + message.length, 0),
  );
  let at = 0;
  for (const message of messages) {
    bytes.set(message, at);
    at += message.length;
  }
  return bytes;
}

/** Encodes SSLRequest. Every postmaster answers it with one byte, whatever state it is in. */
export function encodeSslRequest(): Uint8Array {
  return concatMessages([int32(8), int32(SSL_REQUEST)]);
}
