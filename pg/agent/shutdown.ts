import { messageOf } from "../../base/mod.ts";
import { currentPrimary } from "../cluster/mod.ts";
import type { Body } from "./agent_state.ts";
import { setAway } from "./registering.ts";
import { stopServer } from "./standby_steps.ts";
import { until } from "./until.ts";

/** How long a shutdown waits for its announcement or switchover. */
const LEAVE_TIMEOUT_MS = 1500;
/** The poll interval of that wait. */
const LEAVE_POLL_MS = 10;
/** The interval between checks that a removed node's PostgreSQL is still stopped. */
const RETIRED_LOOK_MS = 1000;

/**
 * If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first.
 */
export async function takeLeave(
  body: Body,
  onStop: "keep" | "stop",
): Promise<void> {
  if (body.view?.server.kind !== "primary") return;
  const leaving = onStop === "keep" ? setAway(body, true) : handOver(body);
  const bounded = leaving.catch((error) => {
    body.options.log(
      "info",
      `Could not announce the shutdown: ${messageOf(error)}`,
    );
  });
  await Promise.race([bounded, pauseFor(body, LEAVE_TIMEOUT_MS)]);
}

async function handOver(body: Body): Promise<void> {
  const { ports, id } = body.options;
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  const { epoch } = phase;
  const wallMs = ports.wallMs();
  await ports.propose({
    type: "attempt",
    epoch: epoch + 1,
    expected: { kind: "open", epoch },
    attempt: { kind: "planned", target: null },
    reason: "switchover",
    detail: `Node ${id} is being stopped`,
    lostAtMs: wallMs,
    atMs: wallMs,
  });
  await until(body, {
    what: "another member is the primary",
    timeoutMs: LEAVE_TIMEOUT_MS,
    everyMs: LEAVE_POLL_MS,
    holds: () => Promise.resolve(ports.state().phase.kind === "open"),
  });
}

/**
 * Stops PostgreSQL on a removed node, where clients would read stale data. The data is kept.
 */
export async function retire(body: Body): Promise<void> {
  const { instance } = body.options;
  if (await instance.isOccupied()) {
    await stopServer(body, "fast", "This node was removed from the cluster");
  }
  await body.waker.nap(RETIRED_LOOK_MS);
}

/** Lets a while pass. */
export async function pauseFor({ options }: Body, ms: number): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  options.clock.after(ms, resolve);
  await promise;
}
