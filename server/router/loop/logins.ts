import { credentialOf } from "../scripts/mod.ts";
import {
  releaseLoginSlot,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";
import { POLL_EVENT } from "./poller.ts";
import { isBetweenMessages } from "../wire/mod.ts";

/**
 * After authentication a server sends more than this at once: its parameters and ReadyForQuery. Earlier messages are
 * shorter, except for the TLS certificate. PostgreSQL 15 with a small certificate sends 783 bytes, challenges of 65
 * and 115, and finally 491.
 */
const LONG_RESPONSE_BYTES = 300;
/** The number of long server responses in a TLS login: the certificate, and the one after authentication. */
const TLS_LONG_RESPONSES = 2;
/** While others wait, a login may wait this long for its client, in all. */
const SILENT_LOGIN_MS = 1000;
/** A router that was itself delayed does not blame the client for it. */
const MAX_STEP_MS = 200;

/**
 * Claims a login slot for a session; false if none is free. Any client can start a login, and each login uses one of
 * PostgreSQL's connection slots.
 */
export function claimLoginSlot(
  loop: RouterLoop,
  session: RouterSession,
): boolean {
  if (session.hasLogin) return true;
  const { quotas } = loop.shared;
  session.hasLogin = quotas.claim(
    "logins",
    session.slot,
    loop.table.maxLogins,
  );
  session.awaitsLogin = !session.hasLogin;
  return session.hasLogin;
}

/** Counts the time for which a login has waited for its client. Returns whether it must make room for another. */
export function isSilentLogin(
  loop: RouterLoop,
  session: RouterSession,
  passedMs: number,
): boolean {
  const { stage, client, isClientsTurn } = session;
  const awaitsClient = stage === "open"
    ? isClientsTurn
    : (client.interest & POLL_EVENT.readable) !== 0;
  if (awaitsClient) session.silentMs += Math.min(passedMs, MAX_STEP_MS);
  return awaitsClient && session.silentMs > SILENT_LOGIN_MS &&
    loop.shared.quotas.count("waiting") > 0;
}

/** Detects from the relayed traffic when the server has authenticated a session. */
export function trackLogin(
  loop: RouterLoop,
  session: RouterSession,
  isServer: boolean,
  size: number,
): void {
  const { parser, readable } = session;
  session.isClientsTurn = isServer ||
    readable !== null && !isBetweenMessages(readable.frontend);
  if (parser !== null) {
    if (parser.readyCount === 0 && !parser.isLost) return;
    // The session can be cancelled from now on.
    session.hasKey = true;
    loop.shared.keys.add(parser.pid, parser.key);
    keepCredential(session);
    return releaseLoginSlot(loop, session);
  }
  if (!isServer) {
    session.hasAsked = true;
    return;
  }
  if (!session.hasAsked || size < LONG_RESPONSE_BYTES) return;
  session.hasAsked = false;
  session.longResponses += 1;
  if (session.longResponses === TLS_LONG_RESPONSES) {
    releaseLoginSlot(loop, session);
  }
}

function keepCredential({ parser, readable }: RouterSession): void {
  if (!parser || !readable) return;
  const { frontend } = readable;
  readable.credential ??= credentialOf(
    parser.challenges ?? [],
    frontend.responses ?? [],
  );
  parser.challenges = frontend.responses = null;
}
