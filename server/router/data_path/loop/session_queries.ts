/**
 * Replies to the main thread's requests about a loop's sessions: statistics, surveys, and lookups by cancel key or by
 * backend.
 *
 * @module
 */
import type { LoopRequest, SelfTestFailure } from "../ipc/messages.ts";
import { backendKeyByPeer, backendKeyByPid, NO_SESSIONS, type SessionAnswer } from "../questions.ts";
import { isPrimaryTarget } from "../route_table.ts";
import { BYTES_FROM } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { type RouterStats, type SessionCount, sumSessions } from "../stats.ts";
import { adoptCancel } from "./cancels.ts";
import { beginConnectionCheck } from "./connection_checks.ts";
import { beginRound } from "./holding.ts";
import type { Listeners } from "./listeners.ts";
import { beginSelfTest } from "./self_test_client.ts";

/** Sends exactly one reply to a request, at once or when its work is done. */
export function handleRequest(loop: Loop, listeners: Listeners, id: number, request: LoopRequest): void {
  const reply = (part: Partial<SessionAnswer>): void =>
    loop.main.emit({ kind: "reply", id, reply: { ...NO_SESSIONS, ...part } });
  switch (request.kind) {
    case "stats":
      return loop.main.emit({ kind: "reply", id, reply: statsOf(loop, listeners) });
    case "self_test": {
      const onEnd = (failure: SelfTestFailure | null): void => loop.main.emit({ kind: "reply", id, reply: failure });
      const address = listeners.testedAddress;
      return address ? beginSelfTest(loop, address, onEnd) : onEnd({ error: "the port is closed", isFull: false });
    }
    case "survey":
      beginRound(loop).surveys.push((survey) => reply({ survey }));
      return;
    case "check_connection":
      if (loop.index !== 0) return loop.main.emit({ kind: "reply", id, reply: null });
      return beginConnectionCheck(loop, request.target, (reply) => loop.main.emit({ kind: "reply", id, reply }));
    case "cancel":
      return adoptCancel(loop, request, reply);
    case "clients":
      return reply({ clients: findClients(loop, request.backends) });
  }
}

function statsOf(loop: Loop, { isDrained }: Listeners): RouterStats {
  const { table, routes, bytes } = loop;
  const sessions = [...loop.sessions].filter(({ isSelfTest }) => !isSelfTest);
  const waiting = [...loop.waiting].filter(({ isSelfTest }) => !isSelfTest);
  const counts: SessionCount[] = [];
  for (const { portKind, target } of sessions) {
    if (!target) continue;
    const role = isPrimaryTarget(target) ? "primary" : "standby";
    counts.push({ port: portKind, node: target.member, role, epoch: target.epoch, count: 1 });
  }
  const opening = sessions.filter(({ target, stage }) =>
    !target && stage !== "cancelling" && stage !== "waiting" && stage !== "parked"
  );
  const waitsMs = waiting.map(({ waitingSinceMs }) => Math.ceil(loop.nowMs - waitingSinceMs));

  return {
    ...loop.counters,
    threads: loop.shared.clients(),
    drained: isDrained,
    has_quorum: routes.hasLease,
    epoch: table.epoch,
    waiting_reason: whyClientsWait(loop),
    sessions: sumSessions(counts),
    connecting: opening.length,
    waiting: waiting.length,
    pending_cancels: sessions.filter(({ stage }) => stage === "cancelling").length,
    longest_wait_ms: Math.max(0, ...waitsMs),
    bytes_from_clients: bytes[BYTES_FROM.client] ?? 0,
    bytes_from_servers: bytes[BYTES_FROM.server] ?? 0,
  };
}

function whyClientsWait({ routes, table }: Loop): string | null {
  if (!routes.hasLease) return "This node cannot reach a quorum";
  return table.why === "" ? null : table.why;
}

/** Returns the client address of each of these backends that the loop relays. */
function findClients({ sessions }: Loop, backends: readonly string[]): Record<string, string> {
  const wanted = new Set(backends);
  const clients: Record<string, string> = {};
  for (const session of sessions) {
    const key = backendKeyOf(session);
    if (key !== null && wanted.has(key)) clients[key] = session.from.host;
  }
  return clients;
}

/** Identifies a session's current backend; null if it has none, or it cannot be identified. */
function backendKeyOf({ loop, target, server, protocol }: Session): string | null {
  if (!target || !server) return null;
  // After a move, `backend` still has the process ID that the client got at its login.
  const pid = protocol?.movedKey?.pid ?? protocol?.backend.pid;
  if (pid) return backendKeyByPid(target.member, pid);

  // The process ID is unknown during the login, and with TLS passthrough.
  const routerAddress = loop.poller.tcp.localAddress(server.fd);
  return routerAddress ? backendKeyByPeer(target.member, routerAddress) : null;
}
