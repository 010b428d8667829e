/**
 * `ctl logs events`: follows a node's event journal. Events go to standard output, and notices about the stream itself
 * to standard error.
 *
 * @module
 */
import * as v from "valibot";
import type { StreamEvent } from "../../../base/mod.ts";
import { JOURNAL_EVENT, NOTICE_EVENT, NOW_EVENT } from "../../../server/platform/http/schemas.ts";
import { EVENT_KINDS, MAX_EVENTS } from "../../../server/platform/observe/event_journal.ts";
import type { CliCommand } from "../../framework/command.ts";
import { flagOption, listOption, optionWithDefault } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType, wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { followEventStream } from "../event_stream.ts";
import { requestTo } from "../request.ts";
import { parseEventData } from "../response.ts";
import type { CtlSession } from "../session.ts";

/** The node ID with which the API says that there is no leader or no primary. */
const NO_NODE = 0;
/** The length of the longest event kind. */
const KIND_WIDTH = Math.max(...EVENT_KINDS.map((kind) => kind.length));

/** Formats an event as a line of text. */
function formatEvent(session: CtlSession, event: StreamEvent): string {
  const { at_ms: atMs, node, text } = parseEventData(JOURNAL_EVENT, event);
  const kind = event.event.padEnd(KIND_WIDTH);
  return escapeLine(`${new Date(atMs).toISOString()}  ${session.nameOf(node)}  ${kind}  ${text}`);
}

/**
 * Formats a control message of the stream. Returns null for an ordinary event.
 *
 * `lost` reports missed events, `end` says why the stream closes, and `now` describes the node's current state.
 */
function formatNotice(session: CtlSession, event: StreamEvent): string | null {
  if (event.event === "lost" || event.event === "end") return parseEventData(NOTICE_EVENT, event).detail;
  if (event.event !== "now") return null;
  const now = parseEventData(NOW_EVENT, event);
  const nameOrNone = (id: number): string => id === NO_NODE ? "none" : session.nameOf(id);
  const leader = nameOrNone(now.leader_id);
  const primary = nameOrNone(now.primary);
  return `Following ${session.nameOf(now.node)}, which is ${now.stage}: ` +
    `Raft leader ${leader} in term ${now.term}, primary ${primary}`;
}

async function printEvent(session: CtlSession, event: StreamEvent): Promise<void> {
  if (session.output !== "table") {
    return await session.printItem({ event: event.event, id: event.id, ...parseEventData(v.object({}), event) });
  }
  const message = formatNotice(session, event);
  if (message === null) await session.io.out(`${formatEvent(session, event)}\n`);
  else await session.note(escapeLine(message));
}

export const EVENTS_COMMAND: CliCommand = ctlCommand({
  path: "ctl logs events",
  summary: "Follow node and cluster events",
  about: [
    "Each node reports events as it observes them. After a lost connection, the stream resumes from the last " +
    "event; events missing on the newly contacted node are reported as lost. --json prints one line per event.",
    `Kinds: ${EVENT_KINDS.join(", ")}.`,
  ],
  examples: {
    "pgraft ctl logs events": "Print the last 10 events, then follow new ones",
    "pgraft ctl logs events --kind leader --kind primary --json": "Follow Raft leader and primary changes as JSON",
    "pgraft ctl logs events --last 1000 --once": "Print the stored events and exit",
  },
  options: {
    last: optionWithDefault(wholeNumberType("N", 0, MAX_EVENTS), "10", "How many past events to print first", {
      short: "n",
    }),
    kind: listOption(choiceType("KIND", EVENT_KINDS), "Show only events of this kind; can be repeated", {
      fallback: "default all",
    }),
    once: flagOption("Exit after printing past events"),
  },
  run: ({ options: { last, kind, once } }, session) => {
    const { path } = requestTo("GET /v1/events", { last, kinds: kind.join(",") || null, once });
    return followEventStream(session, path, (event) => printEvent(session, event), { once });
  },
});
