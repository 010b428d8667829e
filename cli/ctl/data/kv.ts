import { Buffer, isUtf8 } from "node:buffer";
import type { BodyFor } from "../../../server/api/mod.ts";
import { KV_CHANGE_EVENT, type KvChangeJson, type KvRecordJson } from "../../../server/kv/schemas.ts";
import { NOTICE_EVENT } from "../../../server/platform/http/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { type CommandFailure, commandFailure, usageFailure } from "../../framework/failure.ts";
import { readNamedFile } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import {
  flagOption,
  optionalArgument,
  type OptionSpec,
  optionWithDefault,
  requiredArgument,
  valueOption,
  type Values,
} from "../../framework/options.ts";
import { escapeLine, escapeLines } from "../../framework/text.ts";
import { FILE_TYPE, textType, valueType, wholeNumberType } from "../../framework/value_types.ts";
import { ApiFailure, parseEventData, requestTo } from "../client.ts";
import { formatCell, type TableCell, tableLines } from "../output.ts";
import { ctlCommand, type CtlSession } from "../session.ts";
import { followEventStream } from "../watch.ts";

const REVISION_TYPE = wholeNumberType("N", 0);

const KEY_TYPE = valueType("KEY", "a text that is not empty", (text) => text || null);
/** The argument that means standard input. */
const STANDARD_INPUT = "-";
export const BASE64_INPUT_OPTION: OptionSpec<boolean> = flagOption("Decode the input from base64");

export const BASE64_OUTPUT_OPTION: OptionSpec<boolean> = flagOption("Print the data as base64");

/** A URL drops the path segments `.` and `..`, even escaped ones. */
function keyParameters(key: string): { key: string; exact_key?: string } {
  return key === "." || key === ".." ? { key: "-", exact_key: key } : { key };
}

async function put(session: CtlSession, key: string, body: BodyFor<"PUT /v1/kv/:key*">): Outcome {
  const answer = await session.client.call("PUT /v1/kv/:key*", { ...keyParameters(key), body });
  const what = "created" in answer && answer.created ? "Created" : "Changed";
  await session.printSuccess(answer, `${what} at revision ${answer.revision}`);
}

/** Escapes a key only if the output is a terminal. */
function keyLine(kv: KvRecordJson, { io }: CtlSession): string {
  const key = kv.key ?? "";
  return io.outIsTerminal ? escapeLine(key) : key;
}

function lineOf(change: KvChangeJson, base64: boolean): string {
  const { type } = change;
  const parts = [
    formatCell(change.mod_revision),
    type,
    formatPayload(change, "key", false),
    ...type === "put" ? [formatPayload(change, "value", base64)] : [],
  ];
  return escapeLine(parts.join("  "));
}

/** After a compaction the watcher has missed changes, so this is an error instead of a note. */
function compactedFailure(detail: string): CommandFailure {
  return commandFailure(
    `${detail} (compacted)`,
    "List the keys with pgraft ctl kv list --json, and watch --from the revision of that answer plus one",
  );
}

export const KEY_WATCH_OPTIONS = {
  exact: flagOption("Watch exactly this key instead of a prefix"),
  from: valueOption(wholeNumberType("N", 1), "The first revision; by default the next one"),
  previous: flagOption("With --json: include the previous values"),
  base64: BASE64_OUTPUT_OPTION,
};

/** Prints the changes of keys until Ctrl-C. */
export async function watchKeys(
  session: CtlSession,
  { exact, from, previous, base64 }: Values<typeof KEY_WATCH_OPTIONS>,
  prefix: string | null,
): Outcome {
  const { path } = requestTo("GET /v1/watch", { [exact ? "key" : "prefix"]: prefix, from, previous });
  try {
    return await followEventStream(session, path, async (event) => {
      if (event.event === "compacted") throw compactedFailure(parseEventData(NOTICE_EVENT, event).detail);
      if (event.event !== "change") return;
      const data = parseEventData(KV_CHANGE_EVENT, event);
      await session.printItem(data, data.changes.map((change) => `${lineOf(change, base64)}\n`).join(""));
    });
  } catch (error) {
    if (!(error instanceof ApiFailure)) throw error;
    if (error.problem.code !== "compacted") throw error;
    throw compactedFailure(error.problem.detail);
  }
}

export const WATCH_KEYS_COMMAND: CliCommand = ctlCommand({
  path: "ctl kv watch",
  summary: "Print changes of keys as they come, each once and in order",
  about: [
    "A line is revision, put or delete, key and value; with --json, all that a revision changed is " +
    "a line of JSON. If a node fails, the watch resumes on the next node. " +
    "Exits 1 when changes were missed because they were compacted.",
  ],
  examples: {
    "pgraft ctl kv watch": "Watch all keys from now on",
    "pgraft ctl --api 10.0.0.1,10.0.0.2,10.0.0.3 kv watch app/":
      "Watch keys that begin with app/, over changes of leader",
    "pgraft ctl kv watch lock --exact --from 1200 --json": "Watch one key from revision 1200 on, for a program",
  },
  options: KEY_WATCH_OPTIONS,
  args: { prefix: optionalArgument(textType("PREFIX"), "The key prefix") },
  run: ({ options, args }, session) => watchKeys(session, options, args.prefix),
});

export const STALE_OPTION: OptionSpec<boolean> = flagOption(
  "Read the contacted node's local state, which may be behind",
);

export const FILE_OPTION: OptionSpec<string | null> = valueOption(
  FILE_TYPE,
  "Read the data from this file instead, byte for byte",
  { short: "f" },
);

export const KV_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl kv",
    heading: "Building blocks",
    summary: "Read and change the replicated key-value store",
    examples: { "pgraft ctl kv put greeting hello": "Store a value", "pgraft ctl kv get greeting": "Print it" },
  },
  ctlCommand({
    path: "ctl kv get",
    summary: "Print the value of a key",
    about: [
      "To a program the value goes byte for byte, with nothing added; a terminal gets a line feed " +
      "and no control characters. Exits 1 where there is no such key.",
    ],
    examples: {
      "pgraft ctl kv get greeting": "Print a value",
      "pgraft ctl kv get greeting --json": "Print it with its revisions",
    },
    options: { stale: STALE_OPTION, base64: BASE64_OUTPUT_OPTION },
    args: { key: requiredArgument(KEY_TYPE, "The key") },
    run: async ({ options, args }, session) => {
      const answer = await session.client.call("GET /v1/kv/:key*", {
        ...keyParameters(args.key),
        stale: options.stale,
      });
      await printPayload(session, answer, "value", options.base64);
    },
  }),
  ctlCommand({
    path: "ctl kv put",
    aliases: ["ctl kv set"],
    summary: "Store a value under a key",
    examples: {
      "pgraft ctl kv put greeting hello": "Store a text",
      "pgraft ctl kv put app/config --file config.json": "Store a file",
      "date | pgraft ctl kv put now -": "Store what comes from standard input",
      "pgraft ctl kv put lock me --if-revision 0": "Only if there is no such key yet",
      "pgraft ctl kv put -- -key -value": "Store a key and a value that start with a hyphen",
    },
    options: {
      file: FILE_OPTION,
      base64: BASE64_INPUT_OPTION,
      ifRevision: valueOption(REVISION_TYPE, "Only if the key's mod_revision is this; 0: if there is no such key"),
    },
    args: {
      key: requiredArgument(KEY_TYPE, "The key"),
      value: optionalArgument(textType("VALUE"), "The value; - for standard input"),
    },
    run: async ({ options, args }, session) => {
      const { ifRevision } = options;
      return await put(session, args.key, {
        ...await readPayload(session.io, "value", args.value, options),
        ...ifRevision !== null && { if_revision: ifRevision },
      });
    },
  }),
  ctlCommand({
    path: "ctl kv delete",
    aliases: ["ctl kv del", "ctl kv rm"],
    summary: "Delete a key",
    about: ["Exits 0 also where there was no such key."],
    examples: {
      "pgraft ctl kv delete greeting": "Delete it",
      "pgraft ctl kv delete greeting --if-revision 12": "Only if nobody has changed it since",
    },
    options: { ifRevision: valueOption(REVISION_TYPE, "Only if the key's mod_revision is this") },
    args: { key: requiredArgument(KEY_TYPE, "The key") },
    run: async ({ options, args }, session) => {
      const { ifRevision } = options;
      const answer = await session.client.call("DELETE /v1/kv/:key*", {
        ...keyParameters(args.key),
        if_revision: ifRevision,
      });
      const isGone = answer.deleted === 0;
      const words = isGone ? "There was no such key" : `Deleted at revision ${answer.revision}`;
      await session.printSuccess(answer, words);
    },
  }),
  ctlCommand({
    path: "ctl kv list",
    aliases: ["ctl kv ls"],
    summary: "List keys with their values",
    examples: {
      "pgraft ctl kv list": "List the first 100",
      "pgraft ctl kv list app/ --limit 1000": "List those that begin with app/",
      "pgraft ctl kv list app/ --keys": "Print the keys alone, one a line",
    },
    options: {
      limit: optionWithDefault(wholeNumberType("N", 1), "100", "The maximum number of keys", { short: "n" }),
      keys: flagOption("Print the keys alone, one a line"),
      stale: STALE_OPTION,
      base64: BASE64_OUTPUT_OPTION,
    },
    args: { prefix: optionalArgument(textType("PREFIX"), "The key prefix") },
    run: async ({ options, args }, session) => {
      const { limit, stale, keys, base64 } = options;
      const answer = await session.client.call("GET /v1/kv", { prefix: args.prefix, limit, stale });
      const { kvs } = answer;
      const rows = kvs.map((
        kv,
      ): TableCell[] => [kv.key ?? "", formatCell(kv.mod_revision), formatPayload(kv, "value", base64)]);
      const header = keys ? [] : ["KEY", "MOD_REVISION", "VALUE"];
      const lines = keys ? kvs.map((kv) => keyLine(kv, session)) : tableLines(header, rows, session.paint);
      if (session.output !== "table" || lines.length > 0) await session.print(answer, lines);
      if (answer.more) await session.note(`There are more than ${limit}; raise --limit`);
    },
  }),
  ctlCommand({
    path: "ctl kv cas",
    summary: "Change the value of a key if it is what is expected (compare and set)",
    about: [
      "If the value differs, prints the current one and exits 1. To compare revisions, see " +
      "--if-revision of pgraft ctl kv put.",
    ],
    examples: { "pgraft ctl kv cas greeting hello goodbye": "Change hello to goodbye, and nothing else" },
    options: { file: FILE_OPTION },
    args: {
      key: requiredArgument(KEY_TYPE, "The key"),
      expected: requiredArgument(textType("EXPECTED"), "The value that it must have"),
      value: optionalArgument(textType("VALUE"), "The new value; - for standard input"),
    },
    run: async ({ options, args }, session) => {
      return await put(session, args.key, {
        ...await readPayload(session.io, "value", args.value, options),
        if_value: args.expected,
      });
    },
  }),
  ctlCommand({
    path: "ctl kv compact",
    summary: "Forget all changes up to a revision, on all members",
    about: ["Watchers that are behind this revision must read the keys again. Current values do not change."],
    examples: { "pgraft ctl kv compact 1200": "Forget revision 1200 and all before it" },
    args: { revision: requiredArgument(wholeNumberType("REVISION", 1), "The revision") },
    run: async ({ args }, session) => {
      const answer = await session.client.call("POST /v3/kv/compaction", { body: { revision: String(args.revision) } });
      const words = `Changes up to revision ${args.revision} are forgotten`;
      await session.printSuccess(answer, words);
    },
  }),
];

type PayloadName = "key" | "value" | "data";

/** The part of a response that holds a payload. */
type PayloadFields = { readonly [K in PayloadName | `${PayloadName}_base64`]?: string | undefined };

async function payloadBytes(io: Io, name: string, text: string | null, file: string | null): Promise<Uint8Array> {
  if (text !== null && file !== null) throw usageFailure(`Both ${name} and --file are given`);
  if (file !== null) return await readNamedFile(io, file);
  if (text === STANDARD_INPUT) return await io.readInput();
  if (text !== null) return Buffer.from(text);
  throw usageFailure(`${name} is missing; write it, or - for standard input, or --file FILE`);
}

function decodeBase64(text: string, name: string): Buffer {
  const bare = text.replaceAll(/\s/g, "");
  const bytes = Buffer.from(bare, "base64");
  // `Buffer.from` silently skips invalid characters, so check the round trip.
  const isWhole = bytes.toString("base64").replace(/=+$/, "") === bare.replace(/=+$/, "");
  if (isWhole) return bytes;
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
  const given = Buffer.from(await payloadBytes(io, name, text, file));
  const bytes = base64 ? decodeBase64(given.toString(), name) : given;
  return isUtf8(bytes) ? { [field]: bytes.toString() } : { [`${field}_base64`]: bytes.toString("base64") };
}

function decodePayload(from: PayloadFields, name: PayloadName): Buffer {
  const base64 = from[`${name}_base64`];
  return base64 ? Buffer.from(base64, "base64") : Buffer.from(from[name] ?? "");
}

/** Formats a payload for a table or a line. */
export function formatPayload(from: PayloadFields, name: PayloadName, base64: boolean): string {
  return (base64 ? null : from[name]) ?? decodePayload(from, name).toString("base64");
}

/** Prints a payload: unchanged to a pipe or file, with control characters escaped to a terminal. */
export async function printPayload(
  session: CtlSession,
  from: PayloadFields,
  name: PayloadName,
  base64: boolean,
): Promise<void> {
  const { io, output } = session;
  if (output === "table" && !base64) {
    if (!io.outIsTerminal) return await io.out(decodePayload(from, name));
    if (typeof from[name] !== "string") await session.note("The data is not valid UTF-8, so it is printed as base64");
  }
  await session.print(from, escapeLines(formatPayload(from, name, base64)));
}
