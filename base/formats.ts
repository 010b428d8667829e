/**
 * Binary formats that are composed from a description of the data, which also gives its type.
 *
 * @module
 */
import { type ByteWriter, createByteWriter, reserveBytes, shortLivedBytes, writeByte, writeBytes } from "./bytes.ts";
import { InvariantError, present } from "./errors.ts";

/** Enough for most values. A writer grows as needed. */
const FIRST_BUFFER_BYTES = 256;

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

export type FormatValue<F> = F extends Format<infer T> ? T : never;

/** A format for each field of an object. */
export type FieldFormats<T> = { readonly [Name in keyof T]-?: Format<T[Name]> };

/** A field is optional if its format accepts `undefined`. */
type ObjectOf<F> =
  & { readonly [K in keyof F]?: FormatValue<F[K]> }
  & { readonly [K in keyof F as undefined extends FormatValue<F[K]> ? never : K]: FormatValue<F[K]> };

type UnionOf<V> = { [K in keyof V]: { readonly type: K } & ObjectOf<V[K]> }[keyof V];

/** A whole number from 0 to 2^53 - 1: seven bits per byte, the lowest first. */
export const VARINT: Format<number> = {
  write(writer, value): void {
    let rest = value;
    for (; rest >= 0x80; rest = Math.floor(rest / 128)) writeByte(writer, (rest % 128) | 0x80);
    writeByte(writer, rest);
  },
  read(reader): number {
    for (let value = 0, scale = 1; scale <= 2 ** 49; scale *= 128) {
      const byte = readByte(reader);
      value += (byte & 0x7f) * scale;
      if (byte < 0x80 && value <= Number.MAX_SAFE_INTEGER) return value;
    }
    throw new FormatError("The bytes have a number above 2^53 - 1");
  },
};

export const FLAG: Format<boolean> = oneOf([false, true]);

/** Bytes after their length. */
export const BYTES: Format<Uint8Array> = {
  write(writer, value): void {
    VARINT.write(writer, value.length);
    writeBytes(writer, value);
  },
  read(reader): Uint8Array {
    const length = readCount(reader);
    return reader.data.subarray(reader.at, reader.at += length);
  },
};

function readByte(reader: ByteReader): number {
  const byte = reader.data[reader.at++];
  if (byte !== undefined) return byte;
  throw new FormatError("The bytes end too early");
}

/** Reads how many parts follow, each of at least one byte. */
function readCount(reader: ByteReader): number {
  const count = VARINT.read(reader);
  if (count <= reader.data.length - reader.at) return count;
  throw new FormatError(`The bytes are too few for ${count} parts`);
}

/** Adds a validation. A violation is bad input when reading, and a bug when writing. */
export function checked<T>(format: Format<T>, what: string, isValid: (value: T) => boolean): Format<T> {
  return {
    write(writer, value): void {
      if (!isValid(value)) throw new InvariantError(`The value lacks ${what}`);
      format.write(writer, value);
    },
    read(reader): T {
      const value = format.read(reader);
      if (!isValid(value)) throw new FormatError(`The bytes lack ${what}`);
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
      throw new FormatError(`The bytes have code ${code} for one of ${values}`);
    },
  };
}

export function listOf<T>(item: Format<T>): Format<readonly T[]> {
  return {
    write(writer, items): void {
      VARINT.write(writer, items.length);
      for (const one of items) item.write(writer, one);
    },
    read(reader): T[] {
      const items: T[] = [];
      for (let left = readCount(reader); left > 0; left--) items.push(item.read(reader));
      return items;
    },
  };
}

/** A value that may be missing, for which `absent` stands. */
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

/** Returns a view of a short-lived buffer, which saves a copy. The caller fills the `headerBytes` at its start. */
export function encodeAs<T>(format: Format<T>, value: NoInfer<T>, headerBytes = 0): Uint8Array<ArrayBuffer> {
  const writer = createByteWriter(shortLivedBytes(FIRST_BUFFER_BYTES));
  reserveBytes(writer, headerBytes);
  format.write(writer, value);
  return writer.bytes.subarray(0, writer.at);
}

/** @throws {FormatError} If the bytes are not exactly one value. */
export function decodeAs<T>(format: Format<T>, data: Uint8Array): T {
  const reader = { data, at: 0 };
  const value = format.read(reader);
  if (reader.at === data.length) return value;
  throw new FormatError(`${data.length - reader.at} bytes are left over`);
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
