import { parseLsn } from "../../../base/mod.ts";
import { READ_AFTER_SETTING } from "../wire/mod.ts";
import { POLL_EVENT } from "./poller.ts";
import {
  askMainThread,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { terminateSession } from "./termination.ts";

/** Applies a client's value of `pgraft.read_after`. A wrong one ends the session, because PostgreSQL takes any. */
export function setReadAfter(
  loop: RouterLoop,
  session: RouterSession,
  given: string,
): void {
  if (session.portKind !== "read_only") return;
  const word = given.toLowerCase();
  const value = word === "default"
    ? session.readable?.login?.readAfter?.toLowerCase() ||
      loop.settings.readAfter
    : word;
  const wanted = value === "latest" ? value : parseLsn(value);
  if (wanted === null && value !== "off") {
    return terminateSession(loop, session, "read_after", {
      code: "22023",
      message: `pgraft: invalid value for parameter "${READ_AFTER_SETTING}"`,
      hint: "Give latest, off, or a position such as 0/3000060.",
    });
  }
  session.readAfter = wanted;
}

/**
 * Whether what the client has just sent must wait until its server has replayed enough. The caller then leaves it
 * pending for the server. The wait takes place outside the session, so it works within a transaction too.
 */
export function gateStatement(
  loop: RouterLoop,
  session: RouterSession,
): boolean {
  const notes = session.readable?.frontend.notes;
  if (notes && notes.readAfter !== null) {
    setReadAfter(loop, session, notes.readAfter);
    notes.readAfter = null;
  }
  const { readAfter: lsn, server, target, parser } = session;
  if (lsn === null || !server || !target || parser?.readyCount === 0) {
    return false;
  }
  const { member } = target;
  askMainThread(loop, { kind: "replay", member, lsn }, (answer) => {
    if (session.server !== server) return;
    if (answer === null) {
      return terminateSession(loop, session, "read_after", {
        code: "57P03",
        message:
          `pgraft: node ${member} has not replayed in time what ${READ_AFTER_SETTING} asks for`,
        hint: "The statement has not run. Connect again.",
      });
    }
    if (lsn !== "latest") session.readAfter = null;
    setPollInterest(loop, server, server.interest | POLL_EVENT.writable);
  });
  return true;
}
