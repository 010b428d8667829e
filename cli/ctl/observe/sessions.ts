/**
 * `ctl database session`: lists the client sessions of all members, like `pg_stat_activity` across the cluster.
 *
 * Here a `backend` is a PostgreSQL session, and `session` is this command's connection to the API.
 *
 * @module
 */
import type { SessionJson } from "../../../server/health/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { optionalArgument, optionWithDefault } from "../../framework/options.ts";
import type { Paint } from "../../framework/text.ts";
import { choiceType, HOUR_MS } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE } from "../node_names.ts";
import { fitColumns, formatCell, PLAIN_COLUMNS, tableLines } from "../table.ts";
import { signalCommand } from "./session_signals.ts";

const MINUTE_MS = 60_000;
const USER_COLUMNS = 10;
const VIEWS = ["busy", "running", "waiting", "blocking", "all"] as const;

function isWaiting(backend: SessionJson): boolean {
  return backend.waits_for_standbys || backend.blocked_by.length > 0;
}

const IS_IN_VIEW: Readonly<Record<typeof VIEWS[number], (backend: SessionJson) => boolean>> = {
  busy: (backend) => backend.state !== "idle" || backend.blocking,
  running: (backend) => backend.state === "active" && !isWaiting(backend),
  waiting: isWaiting,
  blocking: (backend) => backend.blocking,
  all: () => true,
};

/** Formats a duration compactly: `1.5s`, `3min`, `2h`. */
function formatAge(ms: number | null): string {
  if (ms === null) return "-";
  if (ms < MINUTE_MS) return `${(ms / 1000).toFixed(1)}s`;
  if (ms < 2 * HOUR_MS) return `${Math.floor(ms / MINUTE_MS)}min`;
  return `${Math.floor(ms / HOUR_MS)}h`;
}

/** Summarizes a backend's state. Waits are checked first, because PostgreSQL reports a waiting backend as `active`. */
function sessionStateOf(backend: SessionJson): string {
  if (backend.waits_for_standbys) return "wait standbys";
  // PostgreSQL reports a blocking prepared transaction as PID 0.
  if (isWaiting(backend)) return `wait ${backend.blocked_by[0] || "prepared"}`;
  if (backend.blocking) return backend.state === "active" ? "blocking" : "idle, blocking";
  if (backend.state?.startsWith("idle in")) return "idle in tx";
  return backend.state === "active" ? "running" : formatCell(backend.state);
}

function sessionLines(sessions: readonly SessionJson[], paint: Paint): string[] {
  const [header = "", ...rows] = tableLines(
    ["NODE", "PID", "USER", "TIME", "STATE", "STATEMENT"],
    sessions.map((backend) => [
      backend.node,
      String(backend.pid),
      fitColumns(formatCell(backend.user), USER_COLUMNS),
      formatAge(backend.state_ms),
      sessionStateOf(backend),
      backend.statement?.trim().replaceAll(/\s+/g, " ") ?? "(permission denied)",
    ]),
    paint,
  );
  return [header, ...rows.map((row) => fitColumns(row, PLAIN_COLUMNS))];
}

const LIST_COMMAND: CliCommand = ctlCommand({
  path: "ctl database session list",
  summary: "List the sessions and their statements",
  about: [
    "The busy view omits idle sessions unless they block others. Viewing statements requires the administer " +
    "permission. --json adds each session's database and client. Exits with code 1 if a node could not be " +
    "queried.",
  ],
  examples: {
    "pgraft ctl database session list": "List the busy sessions on all nodes",
    "pgraft ctl database session list --view blocking": "List sessions that block others",
  },
  options: { view: optionWithDefault(choiceType("VIEW", VIEWS), "busy", `What to list: ${VIEWS.join(", ")}`) },
  args: { node: optionalArgument(NODE_TYPE, "List only this node's sessions") },
  run: async ({ options: { view }, args: { node } }, session) => {
    const { sessions: listed, totals, missing } = await session.client.call("GET /v1/sessions", { node });
    const sessions = listed.filter(IS_IN_VIEW[view]);
    await session.print({ sessions }, sessionLines(sessions, session.paint));
    // Each member lists a limited number of sessions, but counts all of them in `totals`.
    const unlisted = totals.reduce((sum, total) => sum + total.sessions, 0) - listed.length;
    if (unlisted > 0) await session.note(`${unlisted} more sessions are not listed`);
    // `missing` names the members that could not be queried.
    if (missing.length === 0) return;
    throw commandFailure("The list is incomplete", ...missing.map(({ reason }) => reason));
  },
});

export const SESSION_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl database session",
    summary: "List sessions, cancel a statement, or terminate a session",
    examples: {
      "pgraft ctl database session list": "List the busy sessions",
      "pgraft ctl database session cancel 2 4711": "Cancel the statement of PID 4711 on node 2",
    },
  },
  LIST_COMMAND,
  signalCommand(
    "cancel",
    "Cancel a session's current statement",
    "The request is rejected if the session is waiting for synchronous replication or may be about to commit, " +
      "because PostgreSQL could then acknowledge a commit that no standby has received.",
  ),
  signalCommand(
    "terminate",
    "Terminate a session",
    "The client is disconnected. A commit that is already waiting for synchronous replication is neither " +
      "rolled back nor acknowledged.",
  ),
];
