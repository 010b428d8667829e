import {
  parsedValue,
  type StreamEvent,
  type ValueType,
} from "../../base/mod.ts";
import {
  ETCD_DONE_RESPONSE,
  KV_CHANGE_EVENT,
  KV_DELETE_RESPONSE,
  KV_GET_RESPONSE,
  KV_LIST_RESPONSE,
  KV_PUT_RESPONSE,
  type KvChangeJson,
  type KvRecordJson,
} from "../../server/kv/schemas.ts";
import { NOTICE_EVENT } from "../../server/platform/http/schemas.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineGroup,
  flagOption,
  optionalArgument,
  type OptionValues,
  optionWithDefault,
  requiredArgument,
  textType,
  valueOption,
  wholeNumberType,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { formatQuery, parseEventData } from "./client.ts";
import {
  formatCell,
  formatStreamItem,
  type TableCell,
  tableLines,
} from "./output.ts";
import {
  BASE64_INPUT_OPTION,
  BASE64_OUTPUT_OPTION,
  FILE_OPTION,
  formatPayload,
  payloadField,
  printPayload,
  readPayload,
  STALE_OPTION,
} from "./payload.ts";
import { ApiFailure } from "./problem.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  printSuccess,
} from "./session.ts";
import { followEventStream } from "./watch.ts";

const DEFAULT_LIMIT = 100;
const REVISION_TYPE = wholeNumberType("N", 0);

const KEY_TYPE: ValueType<string> = {
  ...textType("KEY"),
  allowed: "a text that is not empty",
  parse: (text) => parsedValue(text || null),
};

function pathOf(
  key: string,
  query: Readonly<Record<string, string | null>> = {},
): string {
  return `/v1/kv/${encodeURIComponent(key)}${formatQuery(query)}`;
}

const GET: CliCommand = ctlCommand({
  path: "ctl kv get",
  summary: "Print the value of a key",
  about: [
    "To a program the value goes byte for byte, with nothing added; a terminal gets a line feed " +
    "and no control characters. Exits 1 where there is no such key.",
  ],
  examples: [
    { line: "pgraft ctl kv get greeting", does: "Print a value" },
    {
      line: "pgraft ctl kv get greeting --json",
      does: "Print it with its revisions",
    },
  ],
  options: { stale: STALE_OPTION, base64: BASE64_OUTPUT_OPTION },
  args: { key: requiredArgument(KEY_TYPE, "The key") },
  run: async ({ options, args }, session) => {
    const answer = await session.client.get(
      KV_GET_RESPONSE,
      pathOf(args.key, { stale: options.stale ? "true" : null }),
    );
    if (session.output !== "table") await printResult(session, answer, "");
    else await printPayload(session, answer, "value", options.base64);
    return EXIT.ok;
  },
});

async function put(
  session: CtlSession,
  key: string,
  body: Readonly<Record<string, unknown>>,
): Promise<number> {
  const answer = await session.client.call(KV_PUT_RESPONSE, {
    method: "PUT",
    path: pathOf(key),
    body,
    isIdempotent: true,
  });
  const what = "created" in answer && answer.created ? "Created" : "Changed";
  await printSuccess(
    session,
    answer,
    `${what} at revision ${answer.revision}`,
  );
  return EXIT.ok;
}

const PUT: CliCommand = ctlCommand({
  path: "ctl kv put",
  aliases: ["ctl kv set"],
  summary: "Store a value under a key",
  examples: [
    { line: "pgraft ctl kv put greeting hello", does: "Store a text" },
    {
      line: "pgraft ctl kv put app/config --file config.json",
      does: "Store a file",
    },
    {
      line: "date | pgraft ctl kv put now -",
      does: "Store what comes from standard input",
    },
    {
      line: "pgraft ctl kv put lock me --if-revision 0",
      does: "Only if there is no such key yet",
    },
    {
      line: "pgraft ctl kv put -- -key -value",
      does: "Store a key and a value that start with a hyphen",
    },
  ],
  options: {
    file: FILE_OPTION,
    base64: BASE64_INPUT_OPTION,
    ifRevision: valueOption(REVISION_TYPE, {
      help:
        "Only if the key's mod_revision is this; 0: if there is no such key",
    }),
  },
  args: {
    key: requiredArgument(KEY_TYPE, "The key"),
    value: optionalArgument(
      textType("VALUE"),
      "The value; - for standard input",
    ),
  },
  run: async ({ options, args }, session) => {
    const { file, base64, ifRevision } = options;
    const payload = await readPayload(session, {
      text: args.value,
      file,
      base64,
      name: "VALUE",
    });
    return await put(session, args.key, {
      ...payloadField(payload, "value"),
      ...(ifRevision === null ? {} : { if_revision: ifRevision }),
    });
  },
});

const CAS: CliCommand = ctlCommand({
  path: "ctl kv cas",
  summary:
    "Change the value of a key if it is what is expected (compare and set)",
  about: [
    "If the value differs, prints the current one and exits 1. To compare revisions, see " +
    "--if-revision of pgraft ctl kv put.",
  ],
  examples: [{
    line: "pgraft ctl kv cas greeting hello goodbye",
    does: "Change hello to goodbye, and nothing else",
  }],
  options: { file: FILE_OPTION },
  args: {
    key: requiredArgument(KEY_TYPE, "The key"),
    expected: requiredArgument(
      textType("EXPECTED"),
      "The value that it must have",
    ),
    value: optionalArgument(
      textType("VALUE"),
      "The new value; - for standard input",
    ),
  },
  run: async ({ options, args }, session) => {
    const payload = await readPayload(session, {
      text: args.value,
      file: options.file,
      base64: false,
      name: "VALUE",
    });
    return await put(session, args.key, {
      ...payloadField(payload, "value"),
      if_value: args.expected,
    });
  },
});

const DELETE: CliCommand = ctlCommand({
  path: "ctl kv delete",
  aliases: ["ctl kv del", "ctl kv rm"],
  summary: "Delete a key",
  about: ["Exits 0 also where there was no such key."],
  examples: [
    { line: "pgraft ctl kv delete greeting", does: "Delete it" },
    {
      line: "pgraft ctl kv delete greeting --if-revision 12",
      does: "Only if nobody has changed it since",
    },
  ],
  options: {
    ifRevision: valueOption(REVISION_TYPE, {
      help: "Only if the key's mod_revision is this",
    }),
  },
  args: { key: requiredArgument(KEY_TYPE, "The key") },
  run: async ({ options, args }, session) => {
    const { ifRevision } = options;
    const answer = await session.client.call(KV_DELETE_RESPONSE, {
      method: "DELETE",
      path: pathOf(args.key, {
        if_revision: ifRevision === null ? null : String(ifRevision),
      }),
      isIdempotent: true,
    });
    const isGone = answer.deleted === 0;
    const words = isGone
      ? "There was no such key"
      : `Deleted at revision ${answer.revision}`;
    await printSuccess(session, answer, words);
    return EXIT.ok;
  },
});

const COMPACT: CliCommand = ctlCommand({
  path: "ctl kv compact",
  summary: "Forget all changes up to a revision, on all members",
  about: [
    "Watchers that are behind this revision must read the keys again. Current values do not change.",
  ],
  examples: [{
    line: "pgraft ctl kv compact 1200",
    does: "Forget revision 1200 and all before it",
  }],
  options: {},
  args: {
    revision: requiredArgument(wholeNumberType("REVISION", 1), "The revision"),
  },
  run: async ({ args }, session) => {
    const answer = await session.client.call(ETCD_DONE_RESPONSE, {
      method: "POST",
      path: "/v3/kv/compaction",
      body: { revision: String(args.revision) },
      isIdempotent: true,
    });
    const words = `Changes up to revision ${args.revision} are forgotten`;
    await printSuccess(session, answer, words);
    return EXIT.ok;
  },
});

/** Escapes a key only if the output is a terminal. */
function keyLine(kv: KvRecordJson, { io }: CtlSession): string {
  const key = kv.key ?? "";
  return io.outIsTerminal ? escapeLine(key) : key;
}

const LIST: CliCommand = ctlCommand({
  path: "ctl kv list",
  aliases: ["ctl kv ls"],
  summary: "List keys with their values",
  examples: [
    { line: "pgraft ctl kv list", does: "List the first 100" },
    {
      line: "pgraft ctl kv list app/ --limit 1000",
      does: "List those that begin with app/",
    },
    {
      line: "pgraft ctl kv list app/ --keys",
      does: "Print the keys alone, one a line",
    },
  ],
  options: {
    limit: optionWithDefault(wholeNumberType("N", 1), DEFAULT_LIMIT, {
      short: "n",
      help: "The maximum number of keys",
      fallback: `default ${DEFAULT_LIMIT}`,
    }),
    keys: flagOption({ help: "Print the keys alone, one a line" }),
    stale: STALE_OPTION,
    base64: BASE64_OUTPUT_OPTION,
  },
  args: { prefix: optionalArgument(textType("PREFIX"), "The key prefix") },
  run: async ({ options, args }, session) => {
    const { limit, stale, keys, base64 } = options;
    const query = formatQuery({
      prefix: args.prefix,
      limit: String(limit),
      stale: stale ? "true" : null,
    });
    const answer = await session.client.get(KV_LIST_RESPONSE, `/v1/kv${query}`);
    const { kvs } = answer;
    const rows = kvs.map((kv): TableCell[] => [
      kv.key ?? "",
      formatCell(kv.mod_revision),
      formatPayload(kv, "value", base64),
    ]);
    const header = keys ? [] : ["KEY", "MOD_REVISION", "VALUE"];
    const lines = keys
      ? kvs.map((kv) => keyLine(kv, session))
      : tableLines(header, rows, session.paint);
    if (session.output !== "table" || lines.length > 0) {
      await printResult(session, answer, lines.join("\n"));
    }
    if (answer.more) {
      await printNote(session, `There are more than ${limit}; raise --limit`);
    }
    return EXIT.ok;
  },
});

/** `pgraft ctl kv`. */
export const KV_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl kv",
    summary: "Read and change the replicated key-value store",
    examples: [
      { line: "pgraft ctl kv put greeting hello", does: "Store a value" },
      { line: "pgraft ctl kv get greeting", does: "Print it" },
    ],
    options: {},
  }),
  GET,
  PUT,
  DELETE,
  LIST,
  CAS,
  COMPACT,
];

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

async function print(
  { io, output }: CtlSession,
  event: StreamEvent,
  base64: boolean,
): Promise<void> {
  const data = parseEventData(KV_CHANGE_EVENT, event);
  if (output !== "table") return await io.out(formatStreamItem(output, data));
  for (const change of data.changes) {
    await io.out(`${lineOf(change, base64)}\n`);
  }
}

/** After a compaction the watcher has missed changes, so this is an error instead of a note. */
function compactedFailure(detail: string): CommandFailure {
  return new CommandFailure(`${detail} (compacted)`, EXIT.failure, [
    "List the keys with pgraft ctl kv list --json, and watch --from the revision of that answer plus one",
  ]);
}

/** The options of a watch of keys. */
export const KEY_WATCH_OPTIONS = {
  exact: flagOption({ help: "Watch exactly this key instead of a prefix" }),
  from: valueOption(wholeNumberType("N", 1), {
    help: "The first revision; by default the next one",
  }),
  previous: flagOption({ help: "With --json: include the previous values" }),
  base64: BASE64_OUTPUT_OPTION,
};

/** Prints the changes of keys until Ctrl-C. */
export async function watchKeys(
  session: CtlSession,
  { exact, from, previous, base64 }: OptionValues<typeof KEY_WATCH_OPTIONS>,
  prefix: string | null,
): Promise<number> {
  const query = {
    [exact ? "key" : "prefix"]: prefix,
    from: from === null ? null : String(from),
    previous: previous ? "true" : null,
  };
  let lastEventId: string | null = null;
  try {
    return await followEventStream(session, {
      path: () => `/v1/watch${formatQuery(query)}`,
      lastEventId: () => lastEventId,
      once: false,
      onEvent: async (event) => {
        if (event.event === "compacted") {
          throw compactedFailure(
            parseEventData(NOTICE_EVENT, event).detail,
          );
        }
        if (event.event === "change") await print(session, event, base64);
        lastEventId = event.id ?? lastEventId;
        return null;
      },
    });
  } catch (error) {
    if (!(error instanceof ApiFailure)) throw error;
    if (error.problem.code !== "compacted") throw error;
    throw compactedFailure(error.problem.detail);
  }
}

/** `pgraft ctl kv watch`. */
export const WATCH_KEYS_COMMAND: CliCommand = ctlCommand({
  path: "ctl kv watch",
  summary: "Print changes of keys as they come, each once and in order",
  about: [
    "A line is revision, put or delete, key and value; with --json, all that a revision changed is " +
    "a line of JSON. If a node fails, the watch resumes on the next node. " +
    "Exits 1 when changes were missed because they were compacted.",
  ],
  examples: [
    { line: "pgraft ctl kv watch", does: "Watch all keys from now on" },
    {
      line: "pgraft ctl --api 10.0.0.1,10.0.0.2,10.0.0.3 kv watch app/",
      does: "Watch keys that begin with app/, over changes of leader",
    },
    {
      line: "pgraft ctl kv watch lock --exact --from 1200 --json",
      does: "Watch one key from revision 1200 on, for a program",
    },
  ],
  options: KEY_WATCH_OPTIONS,
  args: { prefix: optionalArgument(textType("PREFIX"), "The key prefix") },
  run: ({ options, args }, session) => watchKeys(session, options, args.prefix),
});
