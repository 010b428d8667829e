/**
 * Input and output of keys, values and log entries. They are arbitrary bytes, so the API carries each either as text
 * in a field such as `value`, or as base64 in `value_base64`.
 *
 * @module
 */
import { Buffer, isUtf8 } from "node:buffer";
import { usageFailure } from "../../framework/failure.ts";
import { readNamedFile } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, type OptionSpec, valueOption } from "../../framework/options.ts";
import { escapeLines } from "../../framework/text.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import type { CtlSession } from "../session.ts";

/** The argument that means standard input. */
const STANDARD_INPUT = "-";
export const BASE64_INPUT_OPTION: OptionSpec<boolean> = flagOption("Decode the input from base64");

export const BASE64_OUTPUT_OPTION: OptionSpec<boolean> = flagOption("Print the data as base64");

export const STALE_OPTION: OptionSpec<boolean> = flagOption(
  "Read the contacted node's local state, which may be stale",
);

export const FILE_OPTION: OptionSpec<string | null> = valueOption(
  FILE_TYPE,
  "Read the data from this file instead, byte for byte",
  { short: "f" },
);

type PayloadName = "key" | "value" | "data";

/** The value of {@linkcode BASE64_OUTPUT_OPTION}. */
export interface PayloadFormat {
  readonly base64: boolean;
}

/** The part of a response that holds a payload. */
type PayloadFields = { readonly [K in PayloadName | `${PayloadName}_base64`]?: string | undefined };

/** Reads from exactly one source: the argument `text`, or `file`. `name` is the argument's name in error messages. */
async function payloadBytes(io: Io, name: string, text: string | null, file: string | null): Promise<Uint8Array> {
  if (text !== null && file !== null) throw usageFailure(`Cannot use both ${name} and --file`);
  if (file !== null) return await readNamedFile(io, file);
  if (text === STANDARD_INPUT) return await io.readInput();
  if (text !== null) return Buffer.from(text);
  throw usageFailure(`${name} is missing; specify a value, - for standard input, or --file FILE`);
}

function decodeBase64(text: string, name: string): Buffer {
  const trimmed = text.replaceAll(/\s/g, "");
  const bytes = Buffer.from(trimmed, "base64");
  // `Buffer.from` silently skips invalid characters, so check the round trip.
  const isValid = bytes.toString("base64").replace(/=+$/, "") === trimmed.replace(/=+$/, "");
  if (isValid) return bytes;
  throw usageFailure(`${name} is not valid base64`);
}

/** Reads an argument, a file or standard input as the field of a request: text, or base64 if it is not valid UTF-8. */
export async function readPayload(
  io: Io,
  field: PayloadName,
  text: string | null,
  { file, base64 }: { readonly file: string | null; readonly base64?: boolean },
): Promise<PayloadFields> {
  const name = field.toUpperCase();
  const input = Buffer.from(await payloadBytes(io, name, text, file));
  const bytes = base64 ? decodeBase64(input.toString(), name) : input;
  return isUtf8(bytes) ? { [field]: bytes.toString() } : { [`${field}_base64`]: bytes.toString("base64") };
}

function decodePayload(fields: PayloadFields, name: PayloadName): Buffer {
  const base64 = fields[`${name}_base64`];
  return base64 ? Buffer.from(base64, "base64") : Buffer.from(fields[name] ?? "");
}

/** Formats a payload as text, or as base64 if that is requested or the payload is not UTF-8. */
export function formatPayload(fields: PayloadFields, name: PayloadName, { base64 }: PayloadFormat): string {
  const text = fields[name];
  if (typeof text === "string" && !base64) return text;
  return decodePayload(fields, name).toString("base64");
}

/** Prints a payload: unchanged to a pipe or file, with control characters escaped to a terminal. */
export async function printPayload(
  session: CtlSession,
  fields: PayloadFields,
  name: PayloadName,
  format: PayloadFormat,
): Promise<void> {
  const { io, output } = session;
  const wantsRawData = output === "table" && !format.base64;
  if (wantsRawData) {
    if (!io.outIsTerminal) return await io.out(decodePayload(fields, name));
    const isBinary = typeof fields[name] !== "string";
    if (isBinary) await session.note("The data is not valid UTF-8, so it is printed as base64");
  }
  await session.print(fields, escapeLines(formatPayload(fields, name, format)));
}
