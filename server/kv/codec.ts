/**
 * Binary codecs that are composed from a description of the data, which also gives its type.
 *
 * @module
 */
import {
  type ByteWriter,
  createVarintReader,
  isFullyRead,
  present,
  readByte,
  readVarint,
  type VarintReader,
  writeByte,
  writeVarint,
} from "../../base/mod.ts";
import {
  ACCEPTED,
  type ByteString,
  createVarintWriter,
  decodeMachineRefusal,
  type MachineRefusal,
  readByteString,
  unreadableResultError,
  writeLengthPrefixed,
} from "../../raft/node/mod.ts";

/** Enough for most operations and results; a writer grows as needed. Encoders return a view, which saves a copy. */
const OPERATION_BYTES = 512;
const RESULT_BYTES = 16;

/** Invalid input sets `reader.failed`, and then what `read` returns is meaningless. */
interface Codec<T> {
  write(writer: ByteWriter, value: T): void;
  read(reader: VarintReader): T;
}

export type ValueOf<C> = C extends Codec<infer T> ? T : never;

type Fields = Readonly<Record<string, Codec<unknown>>>;

/** A field is optional if its codec accepts `undefined`. */
type Struct<F> =
  & { readonly [K in keyof F]?: ValueOf<F[K]> }
  & { readonly [K in keyof F as undefined extends ValueOf<F[K]> ? never : K]: ValueOf<F[K]> };

type Union<V> = { [K in keyof V]: { readonly type: K } & Struct<V[K]> }[keyof V];

/** A whole number from 0 to 2^53 - 1. */
export const NUMBER: Codec<number> = { write: writeVarint, read: readVarint };
/** A number that may be left out, and then counts as 0. */
export const OPTIONAL_NUMBER: Codec<number | undefined> = {
  write: (writer, value = 0) => writeVarint(writer, value),
  read: readVarint,
};
export const BYTE_STRING: Codec<ByteString> = { write: writeLengthPrefixed, read: readByteString };
export const BOOLEAN: Codec<boolean> = oneOf([false, true]);

/** One byte: the value's position in `values`. */
function oneOf<const T>(values: readonly T[]): Codec<T> {
  return {
    write: (writer, value) => writeByte(writer, values.indexOf(value)),
    read(reader): T {
      const position = readByte(reader);
      if (position >= values.length) reader.failed = true;
      return present(values[position] ?? values[0], "a value");
    },
  };
}

export function nullable<T>(codec: Codec<T>): Codec<T | null> {
  return {
    write(writer, value): void {
      BOOLEAN.write(writer, value !== null);
      if (value !== null) codec.write(writer, value);
    },
    read: (reader) => BOOLEAN.read(reader) ? codec.read(reader) : null,
  };
}

export function listOf<T>(codec: Codec<T>): Codec<readonly T[]> {
  return {
    write(writer, items): void {
      writeVarint(writer, items.length);
      for (const item of items) codec.write(writer, item);
    },
    read(reader): T[] {
      const count = readVarint(reader);
      const items: T[] = [];
      while (items.length < count && !reader.failed) items.push(codec.read(reader));
      return items;
    },
  };
}

/** The fields in their order, without names. */
export function struct<F extends Fields>(fields: F): Codec<Struct<F>> {
  const entries = Object.entries(fields);
  return {
    write(writer, value: Record<string, unknown>): void {
      for (const [name, codec] of entries) codec.write(writer, value[name]);
    },
    read(reader): Struct<F> {
      const value: Record<string, unknown> = {};
      for (const [name, codec] of entries) value[name] = codec.read(reader);
      return value as Struct<F>;
    },
  };
}

/** Structs that differ in `type`. A variant is stored as its position, so add new ones at the end. */
export function union<V extends Record<string, Fields>>(variants: V): Codec<Union<V>> {
  const tag = oneOf(Object.keys(variants));
  const codecs = new Map(
    Object.entries(variants).map(([type, fields]) => [
      type,
      struct<Fields>({
        type: {
          write: () => {},
          read: () => type,
        },
        ...fields,
      }),
    ]),
  );
  return {
    write(writer, value): void {
      const type = String(value.type);
      tag.write(writer, type);
      present(codecs.get(type), type).write(writer, value);
    },
    read: (reader) => codecs.get(tag.read(reader))?.read(reader) as Union<V>,
  };
}

export function encode<T>(codec: Codec<T>, value: NoInfer<T>): Uint8Array {
  const writer = createVarintWriter(OPERATION_BYTES);
  codec.write(writer, value);
  return writer.bytes.subarray(0, writer.at);
}

/** Returns null if the bytes are malformed. */
export function decode<T>(codec: Codec<T>, data: Uint8Array): T | null {
  const reader = createVarintReader(data);
  const value = codec.read(reader);
  return isFullyRead(reader) ? value : null;
}

/** Encodes the result of an operation that was carried out. */
export function encodeAccepted<T>(codec: Codec<T>, result: NoInfer<T>): Uint8Array {
  const writer = createVarintWriter(RESULT_BYTES);
  writeByte(writer, ACCEPTED);
  codec.write(writer, result);
  return writer.bytes.subarray(0, writer.at);
}

/** @throws {RangeError} If the bytes are neither a result nor a refusal. */
export function decodeResult<T>(codec: Codec<T>, data: Uint8Array): T | MachineRefusal {
  const result = decodeMachineRefusal(data) ?? decode(codec, data.subarray(1));
  if (result === null) throw unreadableResultError();
  return result;
}
