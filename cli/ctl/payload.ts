import { Buffer } from "node:buffer";
import {
  FILE_TYPE,
  flagOption,
  type OptionSpec,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLines, EXIT } from "../io.ts";
import { type CtlSession, printNote, readNamedFile } from "./session.ts";

/** The argument that means standard input. */
const STANDARD_INPUT = "-";

/** `--file`. */
export const FILE_OPTION: OptionSpec<string | null> = valueOption(FILE_TYPE, {
  short: "f",
  help: "Read the data from this file instead, byte for byte",
});

/** `--base64` for input. */
export const BASE64_INPUT_OPTION: OptionSpec<boolean> = flagOption({
  help: "Decode the input from base64",
});

/** `--base64` for output. */
export const BASE64_OUTPUT_OPTION: OptionSpec<boolean> = flagOption({
  help: "Print the data as base64",
});

/** `--stale`. */
export const STALE_OPTION: OptionSpec<boolean> = flagOption({
  help: "Read the contacted node's local state, which may be behind",
});

/** Where a payload comes from. */
interface PayloadSource {
  /** The argument's value, or null. */
  readonly text: string | null;
  readonly file: string | null;
  readonly base64: boolean;
  /** The argument's name, for error messages. */
  readonly name: string;
}

/** Data in the API's format: text, or base64 if it is not valid UTF-8. */
type Payload =
  | { readonly text: string }
  | { readonly base64: string };

type PayloadName = "key" | "value" | "data";

/** The part of a response that holds a payload. */
type PayloadFields = {
  readonly [K in PayloadName | `${PayloadName}_base64`]?: string | undefined;
};

async function payloadBytes(
  session: CtlSession,
  { text, file, name }: PayloadSource,
): Promise<Uint8Array> {
  if (text !== null && file !== null) {
    throw new CommandFailure(
      `Both ${name} and --file are given`,
      EXIT.usage,
    );
  }
  if (file !== null) return await readNamedFile(session.io, file);
  if (text === STANDARD_INPUT) return await session.io.readInput();
  if (text !== null) return new TextEncoder().encode(text);
  throw new CommandFailure(
    `${name} is missing; write it, or - for standard input, or --file FILE`,
    EXIT.usage,
  );
}

function decodeBase64(text: string, name: string): Uint8Array {
  const bare = text.replaceAll(/\s/g, "");
  const bytes = Buffer.from(bare, "base64");
  // `Buffer.from` silently skips invalid characters, so check the round trip.
  const isWhole = bytes.toString("base64").replace(/=+$/, "") ===
    bare.replace(/=+$/, "");
  if (isWhole) return bytes;
  throw new CommandFailure(`${name} is not valid base64`, EXIT.usage);
}

function utf8OrNull(bytes: Uint8Array): string | null {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
      .decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Reads a payload from an argument, a file or standard input.
 *
 * @param session The session.
 * @param source Where it comes from.
 * @returns The data.
 * @throws {CommandFailure} When the payload is missing or unreadable.
 */
export async function readPayload(
  session: CtlSession,
  source: PayloadSource,
): Promise<Payload> {
  const given = await payloadBytes(session, source);
  const bytes = source.base64
    ? decodeBase64(new TextDecoder().decode(given), source.name)
    : given;
  const text = utf8OrNull(bytes);
  return text === null
    ? { base64: Buffer.from(bytes).toString("base64") }
    : { text };
}

/**
 * Converts a payload to a field of a request body.
 *
 * @param payload The payload.
 * @param name `value` or `data`.
 * @returns The field. Its name ends in `_base64` if the data is not valid UTF-8.
 */
export function payloadField(
  payload: Payload,
  name: string,
): Readonly<Record<string, string>> {
  return "text" in payload
    ? { [name]: payload.text }
    : { [`${name}_base64`]: payload.base64 };
}

/**
 * Extracts a payload from a response.
 *
 * @param from The answer.
 * @param name `value` or `data`.
 * @returns The bytes.
 */
function decodePayloadField(
  from: PayloadFields,
  name: PayloadName,
): Uint8Array {
  const base64 = from[`${name}_base64`] ?? null;
  return base64 === null
    ? new TextEncoder().encode(from[name] ?? "")
    : Buffer.from(base64, "base64");
}

/**
 * Formats a payload for a table or a line.
 *
 * @param from The answer.
 * @param name `value` or `data`.
 * @param base64 Whether to show it in base64.
 * @returns The text, or base64 if the data is not valid UTF-8.
 */
export function formatPayload(
  from: PayloadFields,
  name: PayloadName,
  base64: boolean,
): string {
  const text = from[name] ?? null;
  return base64 || text === null
    ? Buffer.from(decodePayloadField(from, name)).toString("base64")
    : text;
}

/**
 * Prints a payload: unchanged to a pipe or file, with control characters escaped to a terminal.
 *
 * @param session The session.
 * @param from The answer.
 * @param name `value` or `data`.
 * @param base64 Whether to print it in base64.
 */
export async function printPayload(
  session: CtlSession,
  from: PayloadFields,
  name: PayloadName,
  base64: boolean,
): Promise<void> {
  const { io } = session;
  const bytes = decodePayloadField(from, name);
  if (base64) {
    return await io.out(`${Buffer.from(bytes).toString("base64")}\n`);
  }
  if (!io.outIsTerminal) return await io.out(bytes);
  const text = from[name] ?? null;
  if (text === null) {
    await printNote(
      session,
      "The data is not valid UTF-8, so it is printed as base64",
    );
  }
  await io.out(`${escapeLines(formatPayload(from, name, false))}\n`);
}
