/**
 * `ctl kv`: reads and writes the replicated key-value store.
 *
 * Each change increments the store's revision. As in etcd, a key's `mod_revision` is the revision of its last change.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { KvRecordJson } from "../../../server/kv/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import {
  flagOption,
  optionalArgument,
  optionWithDefault,
  requiredArgument,
  valueOption,
} from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType, valueType, wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, tableLines } from "../table.ts";
import {
  BASE64_INPUT_OPTION,
  BASE64_OUTPUT_OPTION,
  FILE_OPTION,
  formatPayload,
  printPayload,
  readPayload,
  STALE_OPTION,
} from "./payload.ts";

const REVISION_TYPE = wholeNumberType("N", 0);

const KEY_TYPE = valueType("KEY", "a text that is not empty", (text) => text || null);

/** Returns the parameters that address a key. `.` and `..` go into the query, because a URL drops such segments. */
function keyParameters(key: string): { key: string; exact_key?: string } {
  return key === "." || key === ".." ? { key: "-", exact_key: key } : { key };
}

async function put(session: CtlSession, key: string, body: BodyFor<"PUT /v1/kv/:key*">): Outcome {
  const response = await session.client.call("PUT /v1/kv/:key*", { ...keyParameters(key), body });
  const what = "created" in response && response.created ? "Created" : "Changed";
  await session.printSuccess(response, `${what} at revision ${response.revision}`);
}

/** Formats a key for `--keys`. It is escaped only for a terminal, because a script needs the exact key. */
function keyLine(kv: KvRecordJson, { io }: CtlSession): string {
  const key = kv.key ?? "";
  return io.outIsTerminal ? escapeLine(key) : key;
}

export const KV_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl kv",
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
      const response = await session.client.call("GET /v1/kv/:key*", {
        ...keyParameters(args.key),
        stale: options.stale,
      });
      await printPayload(session, response, "value", options);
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
      const body = await readPayload(session.io, "value", args.value, options);
      return await put(session, args.key, ifRevision === null ? body : { ...body, if_revision: ifRevision });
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
      const response = await session.client.call("DELETE /v1/kv/:key*", {
        ...keyParameters(args.key),
        if_revision: ifRevision,
      });
      const wasAbsent = response.deleted === 0;
      const message = wasAbsent ? "There was no such key" : `Deleted at revision ${response.revision}`;
      await session.printSuccess(response, message);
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
      const { limit, stale, keys } = options;
      const response = await session.client.call("GET /v1/kv", { prefix: args.prefix, limit, stale });
      const { kvs } = response;
      const header = ["KEY", "MOD_REVISION", "VALUE"];
      const rows = kvs.map((kv) => [kv.key ?? "", formatCell(kv.mod_revision), formatPayload(kv, "value", options)]);
      const lines = keys ? kvs.map((kv) => keyLine(kv, session)) : tableLines(header, rows, session.paint);
      // An empty list must not print a blank line, which a script would read as a key.
      const isEmptyText = session.output === "table" && lines.length === 0;
      if (!isEmptyText) await session.print(response, lines);
      if (response.more) await session.note(`There are more than ${limit}; raise --limit`);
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
      const response = await session.client.call("POST /v3/kv/compaction", {
        body: { revision: String(args.revision) },
      });
      const message = `Changes up to revision ${args.revision} are forgotten`;
      await session.printSuccess(response, message);
    },
  }),
];
