/**
 * Applies new settings, routes and certificates to a running loop. That happens between two batches of socket events,
 * so no handler sees half a change.
 *
 * @module
 */
import { messageOf } from "../../../../base/mod.ts";
import { HbaCheck } from "../hba_check.ts";
import type { RouterCertificates } from "../io/openssl.ts";
import type { RouterSettings } from "../ipc/messages.ts";
import type { Routes, ServerSecurity } from "../route_table.ts";
import { differsIn } from "../state/loop_routes.ts";
import type { Loop } from "../state/session.ts";
import { tcpTimeoutMs } from "../timeouts.ts";
import { dropOldCancels } from "./cancels.ts";
import { retryWaitingSessions } from "./connecting.ts";
import { followPlannedStop } from "./planned_stop.ts";
import { terminateOldSessions } from "./rerouting.ts";

/** Applies settings. `max_connections` is capped by the open file limit, and the number of threads never changes. */
export function applySettings(loop: Loop, settings: Pick<RouterSettings, "maxConnections">): void {
  const capacity = loop.shared.sessionCapacity;
  const previous = loop.settings;
  loop.settings = {
    ...loop.settings,
    ...settings,
    threads: previous.threads,
    maxConnections: Math.min(capacity, settings.maxConnections),
  };

  const isNewlyCapped = capacity < settings.maxConnections && previous.maxConnections !== capacity;
  // All loops have the same limit, so only the first logs it.
  if (!isNewlyCapped || loop.index !== 0) return;
  loop.main.log("info", "router_connections_limited", "Router connections are limited by the open file limit", {
    max_connections: capacity,
    max_open_files: loop.shared.memory.fileLimit,
    hint: "Raise LimitNOFILE or ulimit -n, or lower max_connections in [router].",
  });
}

/** Installs a routing table, and brings the existing sessions in line with it. */
export function applyRoutes(loop: Loop, { table, hba, security }: Routes): void {
  const previous = loop.table;
  loop.routes.setTable(table);
  if (security) applySecurity(loop, security);
  loop.access.setRules(hba);
  if (differsIn("failoverTimeoutMs", table, previous)) configureKeepAlive(loop);
  if (differsIn("tlsParameters", table, previous)) configureTls(loop);

  for (const session of loop.waiting) session.attempts.clearBackoff();
  // The order matters. Held sessions must leave an old server before the end of a planned stop would resume them
  // there. Waiting sessions come last, so that they avoid a server whose hold has just begun.
  terminateOldSessions(loop);
  followPlannedStop(loop);
  dropOldCancels(loop);
  retryWaitingSessions(loop);
}

/** Uses these certificates for new connections. Existing ones keep theirs. */
export function applyCertificates(loop: Loop, files: RouterCertificates): void {
  loop.certificates = files;
  configureTls(loop);
}

/** The rules and the CA change together with the table, so that no session is routed without them. */
function applySecurity(loop: Loop, security: ServerSecurity): void {
  if (JSON.stringify(security) === JSON.stringify(loop.security)) return;
  loop.security = security;
  loop.access = new HbaCheck(security.access);
  configureTls(loop);
}

function configureKeepAlive({ poller, table, sessions }: Loop): void {
  poller.tcp.tcpTimeoutMs = tcpTimeoutMs(table.failoverTimeoutMs);
  for (const { client, server } of sessions) {
    poller.tcp.setKeepAlive(client.fd);
    if (server) poller.tcp.setKeepAlive(server.fd);
  }
}

/** Loads the certificates. If OpenSSL rejects them, the previous ones stay in use. */
function configureTls(loop: Loop): void {
  if (loop.security?.authority === null) return loop.poller.openssl.unloadCertificates();
  try {
    if (loop.certificates) loop.poller.openssl.configure(loop.certificates, loop.table.tlsParameters);
  } catch (error) {
    loop.main.log("warning", "router_tls_config_failed", "Router could not load its TLS configuration", {
      reason: messageOf(error),
    });
  }
}
