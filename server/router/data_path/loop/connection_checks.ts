/**
 * Checks that a loop can connect to a server as it would for a client, up to the end of the TLS handshake. A check has
 * no session and sends no startup packet, and PostgreSQL does not log a connection that is closed cleanly before that.
 *
 * @module
 */
import { messageOf } from "../../../../base/mod.ts";
import { CONNECTION_CHECK_TIMEOUT_MS, type ConnectResult } from "../connect_failure.ts";
import { SOCKET_ERROR, WOULD_BLOCK } from "../io/libc.ts";
import type { Socket } from "../io/sockets.ts";
import type { RoutingTarget } from "../route_table.ts";
import { NoResponseError, type RouterScript } from "../scripts/exchange.ts";
import type { Loop } from "../state/session.ts";

/** Begins a check. `onResult` is called exactly once. */
export function beginConnectionCheck(
  loop: Loop,
  target: RoutingTarget,
  onResult: (result: ConnectResult) => void,
): void {
  const socket = loop.poller.connect(target, () => {
    const step = script.next();
    if (step.done) finish(step.value);
  });
  if (!socket) return onResult({ failure: "connection" });

  const script = checkConnection(loop, socket, target);
  const finish = (result: ConnectResult): void => {
    loop.connectionChecks.delete(check);
    loop.poller.remove(socket);
    onResult(result);
  };
  const check = { deadlineMs: loop.nowMs + CONNECTION_CHECK_TIMEOUT_MS, finish };
  loop.connectionChecks.add(check);
}

/** Fails the checks whose deadline is not after `untilMs`. */
export function expireConnectionChecks(loop: Loop, untilMs: number): void {
  for (const { deadlineMs, finish } of loop.connectionChecks) {
    if (deadlineMs <= untilMs) finish({ failure: "timeout" });
  }
}

/** Starts when the TCP connect has ended. */
function* checkConnection(
  { poller, settings }: Loop,
  socket: Socket,
  { name }: RoutingTarget,
): RouterScript<ConnectResult> {
  if (!poller.tcp.isConnected(socket.fd)) return { failure: "connection" };

  // With passthrough the handshake is the client's own, and PostgreSQL would log one that is requested and not begun.
  if (settings.tls === "terminate" && poller.openssl.hasCertificates) {
    try {
      yield* socket.requestTls();
      yield* socket.connectTls(name);
    } catch (error) {
      if (error instanceof NoResponseError) return { failure: "connection" };
      return { failure: "tls", detail: messageOf(error) };
    }
  }

  // The kernel accepts a connection even for a frozen postmaster, but only a live server closes its side.
  socket.tls?.shutdown();
  socket.endWriting();
  for (;;) {
    const size = socket.receive();
    if (size !== WOULD_BLOCK) return { failure: size === SOCKET_ERROR ? "connection" : null };
    yield* socket.until("readable");
  }
}
