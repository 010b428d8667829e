import { formatRoundedBytes, nodeArgument } from "../../../base/mod.ts";
import type { SessionJson, SignalJson, SlotJson } from "../../../server/health/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption, optionalArgument, optionWithDefault, requiredArgument } from "../../framework/options.ts";
import { escapeLine, type Paint } from "../../framework/text.ts";
import { choiceType, wholeNumberType } from "../../framework/value_types.ts";
import { formatCell, tableLines } from "../output.ts";
import { ctlCommand, type CtlSession, NODE_TYPE, YES_OPTION } from "../session.ts";

/** The output width without a terminal. */
export const PLAIN_COLUMNS = 80;

/** Characters that may be two columns wide. A false positive only shortens the line. */
const WIDE = /[\u1100-\u115f\u2e80-\u{10ffff}\p{Extended_Pictographic}]/u;
/** The width left for member and slot names in 80 columns. */
const NAME_COLUMNS = 34;
const MEMBER_COLUMNS = 14;
const USER_COLUMNS = 10;
const VIEWS = ["busy", "running", "waiting", "blocking", "all"] as const;

/** Escapes untrusted text, and cuts it to a number of columns. */
function fitColumns(text: string, columns: number): string {
  const escaped = escapeLine(text);
  let used = 0;
  let kept = "";
  for (const character of escaped) {
    used += WIDE.test(character) ? 2 : 1;
    if (used > columns) return `${kept}…`;
    if (used < columns) kept += character;
  }
  return escaped;
}

function slotStateOf({ wal_status: status, active }: SlotJson): string {
  if (status === "lost" || status === "unreserved") return status;
  return active ? "active" : "inactive";
}

/** Formats slots as a table. */
function slotLines(slots: readonly SlotJson[], paint: Paint): string[] {
  const longest = Math.max("MEMBER".length, ...slots.map(({ member }) => member.length));
  const memberColumns = Math.min(MEMBER_COLUMNS, longest);
  return tableLines(
    ["MEMBER", "SLOT", "TYPE", "STATE", "KEEPS", "SAFE FOR"],
    slots.map((slot) => [
      fitColumns(slot.member, memberColumns),
      fitColumns(slot.name, NAME_COLUMNS - memberColumns),
      slot.type,
      slotStateOf(slot),
      formatRoundedBytes(slot.retained_bytes),
      slot.safe_bytes === null ? "-" : formatRoundedBytes(Math.max(0, slot.safe_bytes)),
    ]),
    paint,
  );
}

export const SLOTS_COMMAND: CliCommand = ctlCommand({
  path: "ctl replication slots",
  summary: "List the replication slots, and the WAL that they keep",
  about: [
    "pgraft_N is the slot for node N. Standbys hold such slots ready for a failover, so these are inactive. " +
    "SAFE FOR is how much more WAL may be written before a slot is lost. It exits with 1 if a member could not be asked.",
  ],
  examples: { "pgraft ctl replication slots": "List those of all members" },
  args: { node: optionalArgument(NODE_TYPE, "Only this node's slots") },
  run: async ({ args: { node } }, session) => {
    const { slots, missing } = await session.client.call("GET /v1/slots", { node });
    await session.print({ slots }, slotLines(slots, session.paint));
    if (missing.length === 0) return;
    throw commandFailure("The list is incomplete", ...missing.map(({ why }) => why));
  },
});

function isWaiting(one: SessionJson): boolean {
  return one.waits_for_standbys || one.blocked_by.length > 0;
}

const IS_IN_VIEW: Readonly<Record<typeof VIEWS[number], (one: SessionJson) => boolean>> = {
  busy: (one) => one.state !== "idle" || one.blocking,
  running: (one) => one.state === "active" && !isWaiting(one),
  waiting: isWaiting,
  blocking: (one) => one.blocking,
  all: () => true,
};

/** Formats a duration compactly: `1.5s`, `3min`, `2h`. */
function formatLasted(ms: number | null): string {
  if (ms === null) return "-";
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)}s`;
  const minutes = Math.floor(ms / 60_000);
  return minutes < 120 ? `${minutes}min` : `${Math.floor(minutes / 60)}h`;
}

function sessionStateOf(one: SessionJson): string {
  if (one.waits_for_standbys) return "wait standbys";
  if (isWaiting(one)) return `wait ${one.blocked_by[0] || "prepared"}`;
  if (one.blocking) return one.state === "active" ? "blocking" : "idle, blocking";
  if (one.state?.startsWith("idle in")) return "idle in tx";
  return one.state === "active" ? "running" : formatCell(one.state);
}

function sessionLines(sessions: readonly SessionJson[], paint: Paint): string[] {
  const [header = "", ...rows] = tableLines(
    ["MEMBER", "PID", "USER", "TIME", "STATE", "STATEMENT"],
    sessions.map((one) => [
      one.member,
      String(one.pid),
      fitColumns(formatCell(one.user), USER_COLUMNS),
      formatLasted(one.state_ms),
      sessionStateOf(one),
      one.statement?.trim().replaceAll(/\s+/g, " ") ?? "(for administrators)",
    ]),
    paint,
  );
  return [header, ...rows.map((row) => fitColumns(row, PLAIN_COLUMNS))];
}

const LIST_COMMAND: CliCommand = ctlCommand({
  path: "ctl session list",
  summary: "List the sessions and their statements",
  about: [
    "The view busy leaves out idle sessions that block nobody. Only administrators see the statements. " +
    "--json adds each session's database and client. It exits with 1 if a member could not be asked.",
  ],
  examples: {
    "pgraft ctl session list": "List the busy sessions of all members",
    "pgraft ctl session list --view blocking": "See who blocks others",
  },
  options: { view: optionWithDefault(choiceType("VIEW", VIEWS), "busy", `What to list: ${VIEWS.join(", ")}`) },
  args: { node: optionalArgument(NODE_TYPE, "Only this node's sessions") },
  run: async ({ options: { view }, args: { node } }, session) => {
    const { sessions: listed, totals, missing } = await session.client.call("GET /v1/sessions", { node });
    const sessions = listed.filter(IS_IN_VIEW[view]);
    await session.print({ sessions }, sessionLines(sessions, session.paint));
    const unlisted = totals.reduce((sum, one) => sum + one.sessions, 0) - listed.length;
    if (unlisted > 0) await session.note(`${unlisted} more sessions are not listed`);
    if (missing.length === 0) return;
    throw commandFailure("The list is incomplete", ...missing.map(({ why }) => why));
  },
});

/** A request to cancel or terminate a listed session. */
interface SessionRequest {
  readonly kind: "cancel" | "terminate";
  readonly target: SessionJson;
}

const NOT_ROLLED_BACK: readonly string[] = [
  "Its commit is not rolled back: others can read it, and a failover may lose it.",
  "Its client sees a broken connection, and no success.",
];

function consequences({ kind, target }: SessionRequest): readonly string[] {
  if (kind === "terminate") {
    return target.waits_for_standbys
      ? NOT_ROLLED_BACK
      : ["Its client is disconnected, and what it has not committed is rolled back."];
  }
  if (target.waits_for_standbys) return ["This is refused while it waits for its standbys."];
  return [
    target.state === "active"
      ? "Its client gets an error, and stays connected."
      : "This is refused, because it runs no statement.",
  ];
}

/** Describes the request's effect, in lines that are safe to print. */
function describeSessionRequest(request: SessionRequest): string[] {
  const { kind, target: { pid, member, user, statement } } = request;
  const verb = kind === "cancel" ? "Cancel the statement of" : "Terminate";
  return [
    `${verb} session ${pid} of ${user ?? "autovacuum"} on ${member}`,
    ...statement ? [`  ${statement.replaceAll(/\s+/g, " ")}`] : [],
    ...consequences(request),
  ].map((line) => fitColumns(line, PLAIN_COLUMNS));
}

/** Sends the request and describes the outcome. It affects only the statement or session that was listed. */
async function sendSessionRequest(
  { client }: CtlSession,
  { kind, target }: SessionRequest,
): Promise<{ body: SignalJson; lines: string[] }> {
  const { pid, member_id: id } = target;
  const [start, subject] = kind === "cancel"
    ? [target.statement_start ?? "", `The statement of session ${pid}`]
    : [target.session_start, `Session ${pid}`];
  const body = await client.call(
    `POST /v1/nodes/:id/${kind}`,
    { id, body: { pid, start } },
    `pgraft ctl session list ${nodeArgument(id, target.member)}`,
  );
  const outcome = body.ended ? "has ended" : "got the signal, but has not ended yet";
  return { body, lines: [`${subject} ${outcome}`, ...body.waited_for_standbys ? NOT_ROLLED_BACK : []] };
}

async function findSession(session: CtlSession, node: number, pid: number): Promise<SessionJson> {
  const { sessions: [found], missing } = await session.client.call("GET /v1/sessions", { node, pid });
  if (found) return found;
  throw commandFailure(
    missing[0]?.why ?? `No client of ${session.nameOf(node)} has the PID ${pid}`,
    "Nothing was done; pgraft ctl session list --view all shows the sessions",
  );
}

function signalCommand(kind: SessionRequest["kind"], summary: string, about: string): CliCommand {
  return ctlCommand({
    path: `ctl session ${kind}`,
    aliases: [`ctl ${kind}`],
    summary,
    about: [about, "It exits with 4 if the signal has had no effect after 2 s."],
    examples: { [`pgraft ctl session ${kind} 2 4711 --yes`]: "For the PID 4711 on node 2" },
    options: { yes: YES_OPTION, dryRun: flagOption("Only say what would happen") },
    args: {
      node: requiredArgument(NODE_TYPE, "The node that runs the session"),
      pid: requiredArgument(wholeNumberType("PID", 1), "The session, as pgraft ctl session list shows it"),
    },
    run: async ({ options, args: { node, pid } }, session) => {
      const request = { kind, target: await findSession(session, node, pid) };
      const plan = describeSessionRequest(request);
      if (options.dryRun) {
        await session.print({ dry_run: true, plan, session: request.target }, plan);
        return EXIT.ok;
      }
      await session.mayProceed(options, plan);
      const { body, lines } = await sendSessionRequest(session, request);
      await session.printSuccess(body, lines);
      return body.ended ? EXIT.ok : EXIT.unknown;
    },
  });
}

export const SESSION_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl session",
    heading: "Administer",
    summary: "List the sessions, cancel a statement, or end a session",
    examples: {
      "pgraft ctl session list": "See what runs",
      "pgraft ctl session cancel 2 4711": "Cancel what the PID 4711 runs on node 2",
    },
  },
  LIST_COMMAND,
  signalCommand(
    "cancel",
    "Cancel the statement that a session runs",
    "The node refuses if the session waits for its standbys, because PostgreSQL would then report a commit that no standby holds. It also refuses one that may be about to commit.",
  ),
  signalCommand(
    "terminate",
    "End a session",
    "Its client sees a broken connection. A commit that already waits for standbys is not rolled back, and not acknowledged either.",
  ),
];
