import * as v from "valibot";
import type { StreamEvent } from "../../../base/mod.ts";
import { JOURNAL_EVENT, NOTICE_EVENT, NOW_EVENT } from "../../../server/platform/http/schemas.ts";
import { EVENT_KINDS, MAX_EVENTS } from "../../../server/platform/observe/event_journal.ts";
import type { CliCommand } from "../../framework/command.ts";
import { flagOption, listOption, optionalArgument, optionWithDefault, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType, textType, wholeNumberType } from "../../framework/value_types.ts";
import { parseEventData, requestTo } from "../client.ts";
import { fetchNodeTable, fetchReplication } from "../cluster/nodes.ts";
import { KEY_WATCH_OPTIONS, watchKeys } from "../data/kv.ts";
import { ctlCommand, type CtlSession } from "../session.ts";
import { fetchClusterStatus } from "../status.ts";
import { followEventStream, printOrWatch, WATCH_INTERVAL_OPTION, type WatchOutput } from "../watch.ts";

/** The length of the longest event kind. */
const KIND_WIDTH = Math.max(...EVENT_KINDS.map((kind) => kind.length));

/** Formats an event as a line of text. */
function lineOf(session: CtlSession, event: StreamEvent): string {
  const { at_ms: atMs, node, text } = parseEventData(JOURNAL_EVENT, event);
  const kind = event.event.padEnd(KIND_WIDTH);
  return escapeLine(`${new Date(atMs).toISOString()}  ${session.nameOf(node)}  ${kind}  ${text}`);
}

/** Formats a control message of the stream. Returns null for an ordinary event. */
function noteOf(session: CtlSession, event: StreamEvent): string | null {
  if (event.event === "lost" || event.event === "end") return parseEventData(NOTICE_EVENT, event).detail;
  if (event.event !== "now") return null;
  const now = parseEventData(NOW_EVENT, event);
  const [leader, primary] = [now.leader_id, now.primary].map((id) => id === 0 ? "none" : session.nameOf(id));
  return `Following ${session.nameOf(now.node)}, which is ${now.stage}: ` +
    `leader ${leader} in term ${now.term}, primary ${primary}`;
}

async function print(session: CtlSession, event: StreamEvent): Promise<void> {
  if (session.output !== "table") {
    return await session.printItem({ event: event.event, id: event.id, ...parseEventData(v.object({}), event) });
  }
  const message = noteOf(session, event);
  await (message === null ? session.io.out(`${lineOf(session, event)}\n`) : session.note(escapeLine(message)));
}

export const EVENTS_COMMAND: CliCommand = ctlCommand({
  path: "ctl events",
  heading: "Look closer",
  summary: "Follow what happens on a node and in its cluster",
  about: [
    "Each node reports events as it observes them. If the stream breaks, it is " +
    "resumed after the last event; events that the next node does not have are reported as lost. " +
    "With --json: a line of JSON for each event.",
    `Kinds: ${EVENT_KINDS.join(", ")}.`,
  ],
  examples: {
    "pgraft ctl events": "Print the last 10, then each new one",
    "pgraft ctl events --kind leader --kind primary --json": "Follow changes of leader and primary, for a program",
    "pgraft ctl events --last 1000 --once": "Print the stored events and exit",
  },
  options: {
    last: optionWithDefault(wholeNumberType("N", 0, MAX_EVENTS), "10", "How many past events to print first", {
      short: "n",
    }),
    kind: listOption(choiceType("KIND", EVENT_KINDS), "Only events of this kind; may be given more than once", {
      fallback: "default all",
    }),
    once: flagOption("Exit after the past events"),
  },
  run: ({ options: { last, kind, once } }, session) => {
    const { path } = requestTo("GET /v1/events", { last, kinds: kind.join(",") || null, once });
    return followEventStream(session, path, (event) => print(session, event), once);
  },
});

const VIEWS: ReadonlyMap<string, (session: CtlSession) => Promise<WatchOutput>> = new Map([
  ["cluster", fetchClusterStatus],
  ["status", fetchClusterStatus],
  ["nodes", fetchNodeTable],
  ["replication", fetchReplication],
]);

export const WATCH_COMMAND: CliCommand = ctlCommand({
  path: "ctl watch",
  instead: "ctl status --watch",
  aliases: ["ctl monitor"],
  summary: "Watch the leader, the term and the members as the contacted node sees them",
  about: [
    "Without a terminal, each frame is a line of JSON. With a key prefix or an option for keys, it is pgraft ctl kv watch.",
  ],
  examples: {
    "pgraft ctl watch": "Refresh until Ctrl-C",
    "pgraft ctl watch replication --count 10 --interval 1": "Sample the lag ten times",
  },
  options: {
    count: valueOption(wholeNumberType("N", 1), "End after this many frames"),
    interval: WATCH_INTERVAL_OPTION,
    ...KEY_WATCH_OPTIONS,
  },
  args: {
    what: optionalArgument(
      { ...textType("WHAT"), offer: [...VIEWS.keys()] },
      "cluster (the default), status, nodes, replication, or a key prefix",
    ),
  },
  run: ({ options, args: { what } }, session) => {
    const { exact, from, previous, base64, interval, count } = options;
    const view = VIEWS.get(what ?? "cluster");
    if (!view || exact || previous || base64 || from !== null) return watchKeys(session, options, what);
    return printOrWatch(session, interval, () => view(session), count ?? Infinity);
  },
});
