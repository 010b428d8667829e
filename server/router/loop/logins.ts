import { leaveLogin, type Loop, type Session } from "./state.ts";

/**
 * After authentication a server sends more than this at once: its parameters and ReadyForQuery. Earlier messages are
 * shorter, except for the TLS certificate. PostgreSQL 15 with a small certificate sends 783 bytes, challenges of 65
 * and 115, and finally 491.
 */
const WELCOME_BYTES = 300;
/** The number of long server responses in a TLS login: the certificate, and the one after authentication. */
const TLS_SPEECHES = 2;

/**
 * Claims a login slot for a session; false if none is free. Any client can start a login, and each login uses one of
 * PostgreSQL's connection slots.
 */
export function takeLogin(loop: Loop, session: Session): boolean {
  if (session.hasLogin) return true;
  const { addresses } = loop.board;
  session.hasLogin = addresses.claim(
    "logins",
    session.slot,
    loop.table.maxLogins,
  );
  session.awaitsLogin = !session.hasLogin;
  return session.hasLogin;
}

/** Detects from the relayed traffic when the server has authenticated a session. */
export function followLogin(
  loop: Loop,
  session: Session,
  isServer: boolean,
  size: number,
): void {
  const { answers } = session;
  if (answers !== null) {
    if (answers.readyCount === 0 && !answers.isLost) return;
    // The session can be cancelled from now on.
    session.hasKey = true;
    loop.board.keys.add(answers.pid, answers.key);
    return leaveLogin(loop, session);
  }
  if (!isServer) {
    session.hasAsked = true;
    return;
  }
  if (!session.hasAsked || size < WELCOME_BYTES) return;
  session.hasAsked = false;
  session.speeches += 1;
  if (session.speeches === TLS_SPEECHES) leaveLogin(loop, session);
}
