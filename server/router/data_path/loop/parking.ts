/**
 * What becomes of a session that loses its server in a planned stop. If it can move, it is parked: its client stays
 * connected, and restoring.ts finds it another server. Otherwise it is terminated with the reason.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { POLL_EVENT } from "../io/sockets.ts";
import type { MoveBlocker } from "../scripts/move_blocker.ts";
import type { Session } from "../state/session.ts";
import { knownBlocker } from "./inspecting.ts";

/** Detaches a held or restoring session from its server. If the session can't move, it ends. */
export function parkSession(session: Session): void {
  const { loop, server, stage, protocol } = session;
  const move = present(protocol?.move, "a held session's move");
  // A held session is paused between transactions, and is still on its original server.
  const wasHeld = stage === "held";
  if (wasHeld && server) {
    const blocker = knownBlocker(session);
    if (blocker) return terminateUnmovedSession(session, blocker);
  }
  // Each planned stop gives a session a full timeout, even if it was still being restored after the previous one.
  if (server && (wasHeld || loop.isHolding)) session.restartWait();
  if (wasHeld) session.attempts.clearBackoff();

  session.disconnectServer();
  session.abortScript();
  session.awaitServer("parked");
  // The client's request stays unread, so once it has been noticed, epoll must not report it again.
  session.client.watch(move.isClientWaiting ? 0 : POLL_EVENT.readable);
  loop.moving.add(session);
  loop.needsFrequentSweeps = true;
}

/** Terminates a session that must leave its server and cannot move, with the reason. */
export function terminateUnmovedSession(session: Session, why: MoveBlocker | Error): void {
  const message = why instanceof Error
    ? `this session could not be moved to another server: ${why.message}`
    : `a session that ${why.text} cannot be moved to another server`;
  const cause = session.portKind === "read_only"
    ? "no longer accepts read-only sessions"
    : "was shut down for a planned operation";
  session.terminate("not_moved", {
    code: "57P01",
    message: `pgraft: the server ${cause}, and ${message}`,
    hint: session.outcomeHint,
  });
}
