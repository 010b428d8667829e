/**
 * Explains to the user why an API call has failed. If a change may have been applied nevertheless, the failure says
 * how to find that out.
 *
 * @module
 */
import { formatDuration } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { ApiFailure, SOCKET_ADVICE } from "./api_failure.ts";
import { isChange, type SentRequest } from "./request.ts";
import type { FailedAttempt } from "./response.ts";

/** Chooses the failure of a call that certainly had no effect. `attempts` has each node's last one, by address. */
export function summarizeAttempts(attempts: ReadonlyMap<string, FailedAttempt>, timeoutMs: number): CommandFailure {
  // One node's error response is more useful than another node's timeout.
  for (const [address, attempt] of attempts) {
    if (attempt.kind === "problem") return new ApiFailure(attempt.problem, address);
  }
  if (attempts.values().every(({ kind }) => kind === "unreachable")) return unreachableFailure(attempts);

  const hasTimedOut = attempts.values().some(({ kind }) => kind === "timeout");
  return new CommandFailure(
    `No node responded within ${formatDuration(timeoutMs)}`,
    hasTimedOut ? EXIT.unknown : EXIT.failure,
    [...attemptLines(attempts), "Increase --timeout to wait longer"],
  );
}

function unreachableFailure(attempts: ReadonlyMap<string, FailedAttempt>): CommandFailure {
  const nodes = [...attempts].map(([address, { reason }]) => `${address} (${reason})`);
  const usesSocket = attempts.keys().some((address) => address.startsWith("/"));
  const hints = usesSocket
    ? SOCKET_ADVICE
    : ["Start a node with pgraft serve, or set --api HOST:PORT or PGRAFT_API to a node's api.advertise address"];
  return new CommandFailure(`Could not connect to pgraft at ${nodes.join(", ")}`, EXIT.failure, hints, "unreachable");
}

/** Describes each node's failed attempt in one line. */
export function attemptLines(attempts: ReadonlyMap<string, FailedAttempt>): string[] {
  return [...attempts].map(([address, { reason }]) => `${address}: ${reason}`);
}

/** The failure of a change that may or may not have been applied. */
export function unknownOutcomeFailure(
  request: SentRequest,
  message: string,
  details: readonly string[] = [],
): CommandFailure {
  return new CommandFailure(message, EXIT.unknown, [...details, checkHint(request), ...outcomeLookupHints(request)]);
}

/** The failure after Ctrl-C, which does not withdraw a request that was already sent. */
export function interruptedFailure(request: SentRequest): CommandFailure {
  const message = isChange(request) ? "Interrupted; the change may have been applied" : "Interrupted";
  const hints = outcomeLookupHints(request);
  if (request.checkCommand) hints.unshift(checkHint(request));
  return new CommandFailure(message, EXIT.interrupted, hints);
}

function checkHint({ checkCommand }: SentRequest): string {
  const advice = "Check the result before you retry";
  return checkCommand === undefined ? advice : `${advice}: ${checkCommand}`;
}

/** Says how to look up the outcome of a change. The cluster records none for reads and node-local requests. */
export function outcomeLookupHints(request: SentRequest): string[] {
  if (!isChange(request) || request.isLocal) return [];
  return [
    `Look up the outcome: pgraft ctl raft change ${request.idempotencyKey} (add --cancel to cancel a pending ` +
    "change)",
  ];
}
