/**
 * Runs the main thread's commands in a loop: applies new routes, settings and certificates, and replies to requests.
 * Commands run between two batches of socket events, so no handler sees half a change.
 *
 * @module
 */
import { budgetFileDescriptors, messageOf, openFileLimit } from "../../../../base/mod.ts";
import { NO_SESSIONS, type SessionAnswer } from "../questions.ts";
import type { Routes, RoutingTable } from "../route_table.ts";
import { type RouterStats, type SessionCount, sumSessions } from "../stats.ts";
import { tcpTimeoutMs } from "../timeouts.ts";
import { adoptCancel, dropOldCancels } from "./cancels.ts";
import { MAX_CLIENTS_IN_STARTUP } from "./client_startup.ts";
import { retryWaitingSessions } from "./connecting.ts";
import { beginRound, followPlannedStop } from "./holding.ts";
import type { Listeners } from "./listeners.ts";
import { backendKeysOf, type LoopRequest, type RouterSettings, type ThreadCommand } from "../ipc/messages.ts";
import { terminateIfIdle } from "./relay.ts";
import { terminateOldSessions } from "./rerouting.ts";
import { BYTES_FROM, type Loop } from "../state/session.ts";

/** Runs any command but `stop`, which worker.ts handles. */
export function handleCommand(loop: Loop, listeners: Listeners, command: ThreadCommand): void {
  switch (command.kind) {
    case "table":
      return useRoutes(loop, command);
    case "lease":
      loop.setLease(command);
      return retryWaitingSessions(loop);
    case "settings":
      return useSettings(loop, command.settings);
    case "drain":
      return listeners.setDrained(command.isDrained);
    case "end_idle":
      loop.isShuttingDown = true;
      return loop.sessions.forEach(terminateIfIdle);
    case "certificates":
      loop.certificates = command.files;
      return configureTls(loop);
    case "answer":
      return loop.takeAnswer(command.id, command.answer);
    case "request":
      return handleRequest(loop, listeners, command.id, command.request);
  }
}

function handleRequest(loop: Loop, listeners: Listeners, id: number, request: LoopRequest): void {
  const reply = (part: Partial<SessionAnswer>): void =>
    loop.emit({ kind: "reply", id, reply: { ...NO_SESSIONS, ...part } });
  switch (request.kind) {
    case "stats":
      return loop.emit({ kind: "reply", id, reply: statsOf(loop, listeners) });
    case "survey":
      beginRound(loop).surveys.push((survey) => reply({ survey }));
      return;
    case "cancel":
      return adoptCancel(loop, request, reply);
    case "clients":
      return reply({ clients: findClients(loop, request.backends) });
  }
}

/** Applies settings. `max_connections` is capped by the open file limit, and the number of threads never changes. */
export function useSettings(loop: Loop, settings: Pick<RouterSettings, "maxConnections">): void {
  // Two descriptors for each session, and a reserve for clients in startup.
  const limit = openFileLimit();
  const capacity = Math.max(1, Math.floor((budgetFileDescriptors(limit).router - MAX_CLIENTS_IN_STARTUP) / 2));
  const { threads, maxConnections: previous } = loop.settings;
  loop.settings = {
    ...loop.settings,
    ...settings,
    threads,
    maxConnections: Math.min(capacity, settings.maxConnections),
  };
  if (loop.index !== 0 || capacity >= settings.maxConnections || previous === capacity) return;
  loop.log(
    "info",
    `The router takes ${capacity} sessions only, since this process may open ${limit} files: ` +
      "raise its limit (LimitNOFILE, ulimit -n) or lower max_connections in [router]",
  );
}

function useRoutes(loop: Loop, { table, hba }: Routes): void {
  const previous = loop.table;
  const differs = (key: keyof RoutingTable): boolean => JSON.stringify(table[key]) !== JSON.stringify(previous[key]);
  if (differs("primary")) loop.primarySinceMs = loop.nowMs;
  if (differs("standbys")) loop.standbysSinceMs = loop.nowMs;
  if (differs("upgradeWaitMs")) loop.upgradeUntilMs = loop.nowMs + table.upgradeWaitMs;
  loop.unfitSinceMs = new Map(table.unfit.map((id) => [id, loop.unfitSinceMs.get(id) ?? loop.nowMs]));
  loop.table = table;
  loop.access.setRules(hba);
  if (differs("failoverTimeoutMs")) configureKeepAlive(loop);
  if (differs("tlsParameters")) configureTls(loop);

  for (const session of loop.waiting) session.retryMs = 0;
  terminateOldSessions(loop);
  followPlannedStop(loop);
  dropOldCancels(loop);
  retryWaitingSessions(loop);
}

function configureKeepAlive({ poller: { libc }, table, sessions }: Loop): void {
  libc.tcpTimeoutMs = tcpTimeoutMs(table.failoverTimeoutMs);
  for (const { client, server } of sessions) {
    libc.setKeepAlive(client.fd);
    if (server) libc.setKeepAlive(server.fd);
  }
}

/** Loads the certificates. If OpenSSL rejects them, the previous ones stay in use. */
function configureTls(loop: Loop): void {
  try {
    if (loop.certificates) loop.poller.openssl.configure(loop.certificates, loop.table.tlsParameters);
  } catch (error) {
    loop.log("warning", "The router can't use the certificates or the ssl_ parameters", { reason: messageOf(error) });
  }
}

function statsOf(loop: Loop, { isDrained }: Listeners): RouterStats {
  const { table, waiting, hasLease, bytes } = loop;
  const sessions = [...loop.sessions];
  const counts = sessions.flatMap(({ portKind: port, target }): SessionCount[] => {
    if (!target) return [];
    return [{ port, node: target.member, role: target.epoch ? "primary" : "standby", epoch: target.epoch, count: 1 }];
  });
  const opening = sessions.filter(({ target, stage }) =>
    !target && !["cancelling", "waiting", "parked"].includes(stage)
  );
  return {
    ...loop.counters,
    threads: loop.shared.clients(),
    drained: isDrained,
    in_contact: hasLease,
    epoch: table.epoch,
    why_waiting: hasLease ? table.why || null : "This node has no contact with a majority of the cluster",
    sessions: sumSessions(counts),
    opening: opening.length,
    waiting: waiting.size,
    cancels: sessions.filter(({ stage }) => stage === "cancelling").length,
    longest_wait_ms: Math.max(0, ...[...waiting].map(({ routingSinceMs }) => Math.ceil(loop.nowMs - routingSinceMs))),
    bytes_from_clients: bytes[BYTES_FROM.client] ?? 0,
    bytes_from_servers: bytes[BYTES_FROM.server] ?? 0,
  };
}

/** Returns the client address of each of these backends that the loop relays. */
function findClients({ sessions, libc }: Loop, backends: readonly string[]): Record<string, string> {
  const wanted = new Set(backends);
  const clients: Record<string, string> = {};
  for (const { target, server, readable, from } of sessions) {
    if (!target || !server) continue;
    const pid = (readable?.movedKey ?? readable?.backend)?.pid ?? 0;
    const [byPid, byPort] = backendKeysOf(target.member, pid, pid === 0 ? libc.localAddress(server.fd) : target);
    const key = pid === 0 ? byPort : byPid;
    if (wanted.has(key)) clients[key] = from.host;
  }
  return clients;
}
