import { formatStreamItem } from "./output.ts";
import type { StreamEvent } from "../../base/mod.ts";
import {
  KV_CHANGE_EVENT,
  type KvChangeJson,
  NOTICE_EVENT,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  flagOption,
  optionalArgument,
  type OptionValues,
  valueOption,
} from "../options.ts";
import { escapeLine } from "../style.ts";
import { textType, wholeNumberType } from "../text_types.ts";
import { followEventStream } from "./follow.ts";
import { BASE64_OUTPUT_OPTION, formatPayload } from "./payload.ts";
import { ApiFailure } from "./problem.ts";
import { formatQuery } from "./query.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { formatCell } from "./table.ts";
import { parseEventData } from "./validate.ts";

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
