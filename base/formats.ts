/**
 * Combinators for compact binary formats. One description, such as `recordOf({ term: VARINT, data: BYTES })`, gives the
 * encoder, the decoder and the TypeScript type. No names are stored, so the order of fields and variants is part of the
 * format.
 *
 * @module
 */
import { type ByteWriter, createByteWriter, reserveBytes, shortLivedBytes, writeByte, writeBytes } from "./bytes.ts";
import { InvariantError, present } from "./errors.ts";

/** Enough for most values. A writer grows as needed. */
const FIRST_BUFFER_BYTES = 256;
/** The weight of a varint's eighth byte, the last that a safe integer needs. */
const MAX_VARINT_SCALE = 2 ** 49;

/** Thrown for bytes that do not have the expected format. */
export class FormatError extends Error {
  override readonly name = "FormatError";
}

/** A read cursor. */
export interface ByteReader {
  readonly data: Uint8Array;
  at: number;
}

/** How a value is written as bytes. */
export interface Format<T> {
  write(writer: ByteWriter, value: T): void;
  /** Bytes are returned as views of the input. Throws a {@linkcode FormatError} if they are invalid. */
  read(reader: ByteReader): T;
}

/** The type of the values that a format encodes. */
export type FormatValue<F> = F extends Format<infer T> ? T : never;

/** A format for each field of an object. */
export type FieldFormats<T> = { readonly [Name in keyof T]-?: Format<T[Name]> };

/** A field is optional if its format accepts `undefined`. */
type ObjectOf<F> =
  & { readonly [K in keyof F]?: FormatValue<F[K]> }
  & { readonly [K in keyof F as undefined extends FormatValue<F[K]> ? never : K]: FormatValue<F[K]> };

/** One object type for each variant, with the name of the variant in `type`. */
type UnionOf<V> = { [K in keyof V]: { readonly type: K } & ObjectOf<V[K]> }[keyof V];

/**
 * An integer from 0 to 2^53 - 1 in LEB128: seven bits per byte, lowest first, with the top bit set if more follow. It
 * uses arithmetic because JavaScript's shifts truncate to 32 bits.
 */
export const VARINT: Format<number> = {
  write(writer, value): void {
    let rest = value;
    while (rest >= 0x80) {
      writeByte(writer, (rest % 128) | 0x80);
      rest = Math.floor(rest / 128);
    }
    writeByte(writer, rest);
  },
  read(reader): number {
    let value = 0;
    for (let scale = 1; scale <= MAX_VARINT_SCALE; scale *= 128) {
      const byte = readByte(reader);
      value += (byte & 0x7f) * scale;
      if (byte < 0x80 && value <= Number.MAX_SAFE_INTEGER) return value;
    }
    throw new FormatError("The data contains a number greater than 2^53 - 1");
  },
};

/** A boolean, as one byte. */
export const FLAG: Format<boolean> = oneOf([false, true]);

/** A length-prefixed byte array. */
export const BYTES: Format<Uint8Array> = {
  write(writer, value): void {
    VARINT.write(writer, value.length);
    writeBytes(writer, value);
  },
  read(reader): Uint8Array {
    const length = readCount(reader);
    const start = reader.at;
    reader.at += length;
    return reader.data.subarray(start, reader.at);
  },
};

function readByte(reader: ByteReader): number {
  const byte = reader.data[reader.at];
  reader.at += 1;
  if (byte !== undefined) return byte;
  throw new FormatError("Unexpected end of data");
}

/** Reads a length prefix. Each item takes at least one byte, so a count beyond the remaining input is rejected. */
function readCount(reader: ByteReader): number {
  const count = VARINT.read(reader);
  if (count <= reader.data.length - reader.at) return count;
  throw new FormatError(`The data is too short for ${count} elements`);
}

/** Adds a validation. A violation is bad input when reading, and a bug when writing. */
export function checked<T>(format: Format<T>, what: string, isValid: (value: T) => boolean): Format<T> {
  return {
    write(writer, value): void {
      if (!isValid(value)) throw new InvariantError(`Invalid value: expected ${what}`);
      format.write(writer, value);
    },
    read(reader): T {
      const value = format.read(reader);
      if (!isValid(value)) throw new FormatError(`Invalid data: expected ${what}`);
      return value;
    },
  };
}

/** One byte: the value's position in `values`. So add new ones at the end. */
export function oneOf<const T>(values: readonly T[]): Format<T> {
  return {
    write: (writer, value) => writeByte(writer, values.indexOf(value)),
    read(reader): T {
      const code = readByte(reader);
      const value = values[code];
      if (value !== undefined) return value;
      throw new FormatError(`Invalid code ${code}: expected the code of one of ${values}`);
    },
  };
}

/** A count-prefixed list. Each item must encode to at least one byte. */
export function listOf<T>(item: Format<T>): Format<readonly T[]> {
  return {
    write(writer, items): void {
      VARINT.write(writer, items.length);
      for (const value of items) item.write(writer, value);
    },
    read(reader): T[] {
      const items: T[] = [];
      for (let remaining = readCount(reader); remaining > 0; remaining--) items.push(item.read(reader));
      return items;
    },
  };
}

/** A presence flag, followed by the value if there is one. A missing value is represented by `absent`. */
export function optional<T, A extends null | undefined>(format: Format<T>, absent: A): Format<T | A> {
  return {
    write(writer, value): void {
      FLAG.write(writer, value !== absent);
      if (value !== absent) format.write(writer, value as T);
    },
    read: (reader) => FLAG.read(reader) ? format.read(reader) : absent,
  };
}

/** An object: its fields in the given order, without names. */
export function recordOf<T>(fields: FieldFormats<T>): Format<Readonly<T>> {
  const names = Object.keys(fields) as (keyof T)[];
  return {
    write(writer, value): void {
      for (const name of names) fields[name].write(writer, value[name]);
    },
    read(reader): T {
      const value = {} as T;
      for (const name of names) {
        const field = fields[name].read(reader);
        // An absent optional field gets no key at all.
        if (field !== undefined) value[name] = field;
      }
      return value;
    },
  };
}

/** Objects that differ in `type`. A variant is stored as its position, so add new ones at the end. */
export function unionOf<V extends Record<string, Record<string, Format<unknown>>>>(variants: V): Format<UnionOf<V>> {
  const tag = oneOf(Object.keys(variants));
  const formats = new Map<string, Format<object>>(
    Object.entries(variants).map(([type, fields]) => [type, recordOf(fields)]),
  );
  return {
    write(writer, value): void {
      const type = String(value.type);
      tag.write(writer, type);
      present(formats.get(type), type).write(writer, value);
    },
    read(reader): UnionOf<V> {
      const type = tag.read(reader);
      return Object.assign(present(formats.get(type), type).read(reader), { type }) as UnionOf<V>;
    },
  };
}

/** Encodes a value into a short-lived buffer, leaving `headerBytes` at its start for the caller to fill. */
export function encodeAs<T>(format: Format<T>, value: NoInfer<T>, headerBytes = 0): Uint8Array<ArrayBuffer> {
  const writer = createByteWriter(shortLivedBytes(FIRST_BUFFER_BYTES));
  reserveBytes(writer, headerBytes);
  format.write(writer, value);
  return writer.bytes.subarray(0, writer.at);
}

/**
 * Decodes a value.
 *
 * @throws {FormatError} If the bytes are not exactly one value.
 */
export function decodeAs<T>(format: Format<T>, data: Uint8Array): T {
  const reader = { data, at: 0 };
  const value = format.read(reader);
  if (reader.at === data.length) return value;
  throw new FormatError(`${data.length - reader.at} unexpected bytes follow the data`);
}

/** Returns null if the bytes are not exactly one value. */
export function decodeIfValid<T>(format: Format<T>, data: Uint8Array): T | null {
  try {
    return decodeAs(format, data);
  } catch (error) {
    if (error instanceof FormatError) return null;
    throw error;
  }
}
