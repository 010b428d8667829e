/**
 * `ctl kv watch`: prints changes of keys from an event stream, which resumes on another node after a failure.
 *
 * @module
 */
import { KV_CHANGE_EVENT, type KvChangeJson } from "../../../server/kv/schemas.ts";
import { NOTICE_EVENT } from "../../../server/platform/http/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { type CommandFailure, commandFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument, valueOption, type Values } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType, wholeNumberType } from "../../framework/value_types.ts";
import { ApiFailure } from "../api_failure.ts";
import { ctlCommand } from "../command.ts";
import { followEventStream } from "../event_stream.ts";
import { requestTo } from "../request.ts";
import { parseEventData } from "../response.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";
import { BASE64_OUTPUT_OPTION, formatPayload, type PayloadFormat } from "./payload.ts";

function formatChange(change: KvChangeJson, format: PayloadFormat): string {
  const parts = [formatCell(change.mod_revision), change.type, formatPayload(change, "key", { base64: false })];
  if (change.type === "put") parts.push(formatPayload(change, "value", format));
  return escapeLine(parts.join("  "));
}

/** The failure of a watcher that has missed changes, because they were compacted. */
function compactedFailure(detail: string): CommandFailure {
  return commandFailure(
    `${detail} (compacted)`,
    "List the keys with pgraft ctl kv list --json, then watch with --from set to the returned revision plus one",
  );
}

/** The options of {@linkcode watchKeys}, which `ctl watch` accepts too. */
export const KEY_WATCH_OPTIONS = {
  exact: flagOption("Watch exactly this key instead of a prefix"),
  from: valueOption(wholeNumberType("N", 1), "Start at this revision; by default show only new changes"),
  previous: flagOption("With --json: include the previous values"),
  base64: BASE64_OUTPUT_OPTION,
};

/** Prints the changes of keys until Ctrl-C. With `exact`, `prefix` is a whole key. */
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
      await session.printItem(data, data.changes.map((change) => `${formatChange(change, { base64 })}\n`).join(""));
    });
  } catch (error) {
    // Compaction is reported as an event on an open stream (above), but as an HTTP error when the stream is opened.
    if (error instanceof ApiFailure && error.problem.code === "compacted") throw compactedFailure(error.problem.detail);
    throw error;
  }
}

export const WATCH_KEYS_COMMAND: CliCommand = ctlCommand({
  path: "ctl kv watch",
  summary: "Stream key changes, in order and without duplicates",
  about: [
    "Each line shows the revision, the operation (put or delete), the key and the value. With --json, each " +
    "revision is one line. If a node fails, the watch resumes on the next node. Exits with code 1 if changes " +
    "were missed because of compaction.",
  ],
  examples: {
    "pgraft ctl kv watch": "Watch all keys from now on",
    "pgraft ctl --api 10.0.0.1,10.0.0.2,10.0.0.3 kv watch app/":
      "Watch keys that begin with app/, across Raft leader changes",
    "pgraft ctl kv watch lock --exact --from 1200 --json": "Watch one key from revision 1200, as JSON",
  },
  options: KEY_WATCH_OPTIONS,
  args: { prefix: optionalArgument(textType("PREFIX"), "The key prefix") },
  run: ({ options, args }, session) => watchKeys(session, options, args.prefix),
});
