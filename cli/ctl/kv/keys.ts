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

const KEY_TYPE = valueType("KEY", "a non-empty string", (text) => text || null);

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
    examples: { "pgraft ctl kv put greeting hello": "Store a value", "pgraft ctl kv get greeting": "Print the value" },
  },
  ctlCommand({
    path: "ctl kv get",
    summary: "Print the value of a key",
    about: [
      "Redirected output is the exact value. On a terminal, control characters are escaped and a newline is " +
      "added. Exits with code 1 if the key does not exist.",
    ],
    examples: {
      "pgraft ctl kv get greeting": "Print a value",
      "pgraft ctl kv get greeting --json": "Print a value with its revisions",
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
      "pgraft ctl kv put greeting hello": "Store a string",
      "pgraft ctl kv put app/config --file config.json": "Store a file",
      "date | pgraft ctl kv put now -": "Store a value from standard input",
      "pgraft ctl kv put lock me --if-revision 0": "Store only if the key does not exist",
      "pgraft ctl kv put -- -key -value": "Store a key and a value that start with a hyphen",
    },
    options: {
      file: FILE_OPTION,
      base64: BASE64_INPUT_OPTION,
      ifRevision: valueOption(
        REVISION_TYPE,
        "Store only if the key's mod_revision is N; 0 means that the key must not exist",
      ),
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
    about: ["Exits with code 0 even if the key does not exist."],
    examples: {
      "pgraft ctl kv delete greeting": "Delete a key",
      "pgraft ctl kv delete greeting --if-revision 12": "Delete only if the key was last changed at revision 12",
    },
    options: { ifRevision: valueOption(REVISION_TYPE, "Delete only if the key's mod_revision is N") },
    args: { key: requiredArgument(KEY_TYPE, "The key") },
    run: async ({ options, args }, session) => {
      const { ifRevision } = options;
      const response = await session.client.call("DELETE /v1/kv/:key*", {
        ...keyParameters(args.key),
        if_revision: ifRevision,
      });
      const wasAbsent = response.deleted === 0;
      const message = wasAbsent ? "The key does not exist" : `Deleted at revision ${response.revision}`;
      await session.printSuccess(response, message);
    },
  }),
  ctlCommand({
    path: "ctl kv list",
    aliases: ["ctl kv ls"],
    summary: "List keys with their values",
    examples: {
      "pgraft ctl kv list": "List the first 100 keys",
      "pgraft ctl kv list app/ --limit 1000": "List the keys that begin with app/",
      "pgraft ctl kv list app/ --keys": "Print only the keys, one per line",
    },
    options: {
      limit: optionWithDefault(wholeNumberType("N", 1), "100", "The maximum number of keys", { short: "n" }),
      keys: flagOption("Print only the keys, one per line"),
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
      if (response.more) await session.note(`There are more than ${limit} keys; increase --limit`);
    },
  }),
  ctlCommand({
    path: "ctl kv cas",
    summary: "Set a key only if it has the expected value (compare and set)",
    about: [
      "If the value differs, prints the current one and exits with code 1. To compare revisions, see " +
      "--if-revision of pgraft ctl kv put.",
    ],
    examples: { "pgraft ctl kv cas greeting hello goodbye": "Set greeting to goodbye if its value is hello" },
    options: { file: FILE_OPTION },
    args: {
      key: requiredArgument(KEY_TYPE, "The key"),
      expected: requiredArgument(textType("EXPECTED"), "The expected current value"),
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
    summary: "Discard the change history up to a revision, on all nodes",
    about: ["Watchers that are behind this revision must read the keys again. Current values do not change."],
    examples: { "pgraft ctl kv compact 1200": "Discard the history up to and including revision 1200" },
    args: { revision: requiredArgument(wholeNumberType("REVISION", 1), "The revision") },
    run: async ({ args }, session) => {
      const response = await session.client.call("POST /v3/kv/compaction", {
        body: { revision: String(args.revision) },
      });
      const message = `Compacted the history up to revision ${args.revision}`;
      await session.printSuccess(response, message);
    },
  }),
];
