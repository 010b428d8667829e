/**
 * Applies a new routing table to existing sessions. A session on the primary must not outlive its epoch, nor a
 * read-only session its standby's promotion (see docs/internals/rules.md).
 *
 * The table's epoch is 0 while no primary may have sessions.
 *
 * @module
 */
import { isPrimaryTarget } from "../route_table.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import type { Loop, Session } from "../state/session.ts";
import { connectAgain } from "./connecting.ts";
import { knownBlocker } from "./inspecting.ts";
import { parkSession, terminateUnmovedSession } from "./parking.ts";

/** Ends or reroutes the sessions that the routing table no longer allows. */
export function terminateOldSessions(loop: Loop): void {
  const { epoch, readers } = loop.table;
  for (const session of [...loop.sessions]) {
    const { target, stage } = session;
    if (target === null || stage === "cancelling" || stage === "closed") continue;
    const mayContinue = isPrimaryTarget(target) ? target.epoch === epoch : readers.includes(target.member);
    if (!mayContinue && !isLeftToServer(session)) reroute(session);
  }
}

/**
 * Whether a session stays open during a major upgrade's pause. A replication client must still confirm the primary's
 * last WAL, and any TLS passthrough session may be one.
 */
function isLeftToServer({ loop, target, stage, protocol }: Session): boolean {
  const { table } = loop;
  const mayBeReplication = !protocol || protocol.login.isReplication;
  const isPaused = table.upgradeWaitMs > 0 && table.epoch === 0;
  return isPaused && isPrimaryTarget(target) && stage === "open" && mayBeReplication;
}

/** Routes a session again if it is still connecting, and parks it if it is held. Otherwise terminates it. */
function reroute(session: Session): void {
  const { protocol, stage } = session;
  const { table, isHolding } = session.loop;
  // The session was paused between transactions for a planned stop, so it can wait for the next server.
  if (protocol?.move) return parkSession(session);
  // Nothing of the client has been forwarded, so it does not notice another attempt.
  if (stage === "connecting") return connectAgain(session);
  // The stop was planned, but this session could not be paused. Tell the client why.
  if (isHolding && !session.isLoggingIn) return terminateUnmovedSession(session, whyNotHeld(session));

  const why = table.servers.length === 0 && table.why !== "" ? table.why : "a primary change is in progress";
  // No statement has run, so a pool may simply try again, and libpq continues with the next host.
  if (session.isLoggingIn) {
    return session.terminate("primary_changed", { code: "57P03", message: `pgraft: ${why}; reconnect to continue` });
  }
  session.terminate("primary_changed", {
    code: "08006",
    message: `pgraft: the connection to the server was lost: ${why}`,
    hint: session.outcomeHint,
  });
}

/** Explains why a planned stop did not hold a session. */
function whyNotHeld(session: Session): MoveBlocker {
  const blocker = knownBlocker(session) ?? session.loop.round?.cursors.get(session);
  if (blocker) return blocker;
  return new MoveBlocker(session.stage === "open" && !session.isIdle ? "open_transaction" : "unreadable");
}
