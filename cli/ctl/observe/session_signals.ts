/**
 * `ctl database session cancel` and `ctl database session terminate`. Both look the session up first and send its start
 * time with the PID, so that the signal cannot hit a later statement or a reused PID.
 *
 * @module
 */
import { nodeArgument } from "../../../base/mod.ts";
import type { SessionJson, SignalJson } from "../../../server/health/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption, requiredArgument } from "../../framework/options.ts";
import { wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE } from "../node_names.ts";
import { YES_OPTION } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { fitColumns, PLAIN_COLUMNS } from "../table.ts";

/** A request to cancel or terminate a listed session. */
interface SessionRequest {
  readonly kind: "cancel" | "terminate";
  readonly target: SessionJson;
}

const NOT_ROLLED_BACK: readonly string[] = [
  "The commit is not rolled back: it becomes visible, but a failover may lose it.",
  "The client is disconnected without an acknowledgment of the commit.",
];

function terminateConsequences(target: SessionJson): readonly string[] {
  // A session that waits for synchronous replication has already committed locally.
  if (target.waits_for_standbys) return NOT_ROLLED_BACK;
  return ["The client will be disconnected, and any open transaction will be rolled back."];
}

/** Predicts the node's response. The node, not this command, enforces the refusals. */
function cancelConsequences(target: SessionJson): readonly string[] {
  // If this wait were cancelled, PostgreSQL would report success for a commit that no standby has confirmed.
  if (target.waits_for_standbys) return ["Cannot cancel while the session is waiting for synchronous replication."];
  if (target.state !== "active") return ["Cannot cancel: the session is not running a statement."];
  return ["The client will receive an error and stay connected."];
}

/** Describes the request's effect, in lines that are safe to print. */
function describeSessionRequest({ kind, target }: SessionRequest): string[] {
  const { pid, node, user, statement } = target;
  const verb = kind === "cancel" ? "Cancel the statement of" : "Terminate";
  const lines = [`${verb} session ${pid} of ${user ?? "autovacuum"} on ${node}`];
  if (statement) lines.push(`  ${statement.replaceAll(/\s+/g, " ")}`);
  const consequences = kind === "cancel" ? cancelConsequences(target) : terminateConsequences(target);
  lines.push(...consequences);
  return lines.map((line) => fitColumns(line, PLAIN_COLUMNS));
}

/** Sends the request and describes the outcome. It affects only the statement or session that was listed. */
async function sendSessionRequest(
  { client }: CtlSession,
  { kind, target }: SessionRequest,
): Promise<{ body: SignalJson; lines: string[] }> {
  const { pid, node_id: id } = target;
  const start = kind === "cancel" ? target.statement_start ?? "" : target.session_start;
  const body = await client.call(
    `POST /v1/nodes/:id/${kind}`,
    { id, body: { pid, start } },
    `pgraft ctl database session list ${nodeArgument(id, target.node)}`,
  );

  const subject = kind === "cancel" ? `The statement of session ${pid}` : `Session ${pid}`;
  const outcome = body.ended ? "has ended" : "was signaled, but has not ended yet";
  const lines = [`${subject} ${outcome}`];
  if (body.waited_for_standbys) lines.push(...NOT_ROLLED_BACK);
  return { body, lines };
}

async function findSession(session: CtlSession, node: number, pid: number): Promise<SessionJson> {
  const { sessions, missing } = await session.client.call("GET /v1/sessions", { node, pid });
  const [backend] = sessions;
  if (backend) return backend;
  // `missing` has an entry if the node could not be queried, in which case the session may well exist.
  throw commandFailure(
    missing[0]?.reason ?? `No session with PID ${pid} exists on ${session.nameOf(node)}`,
    "No signal was sent. List the sessions with pgraft ctl database session list --view all",
  );
}

/** Defines the command that cancels or terminates a session. */
export function signalCommand(kind: SessionRequest["kind"], summary: string, about: string): CliCommand {
  return ctlCommand({
    path: `ctl database session ${kind}`,
    summary,
    about: [about, "Exits with code 4 if the signal has had no effect after 2 s."],
    examples: { [`pgraft ctl database session ${kind} 2 4711 --yes`]: "Signal PID 4711 on node 2" },
    options: { yes: YES_OPTION, dryRun: flagOption("Show what would happen without making changes") },
    args: {
      node: requiredArgument(NODE_TYPE, "The node that runs the session"),
      pid: requiredArgument(wholeNumberType("PID", 1), "The process ID, from pgraft ctl database session list"),
    },
    run: async ({ options, args: { node, pid } }, session) => {
      const request = { kind, target: await findSession(session, node, pid) };
      const plan = describeSessionRequest(request);
      if (options.dryRun) {
        await session.print({ dry_run: true, plan, session: request.target }, plan);
        return EXIT.ok;
      }
      await session.confirm(options, plan);
      const { body, lines } = await sendSessionRequest(session, request);
      await session.printSuccess(body, lines);
      return body.ended ? EXIT.ok : EXIT.unknown;
    },
  });
}
