/**
 * Gets the agent a connection to a server that is full. Any client holds a connection slot while it authenticates, even
 * one reserved for superusers, so a flood of unfinished logins could otherwise lock the agent out.
 *
 * @module
 */
import { pause, pidsIn, sendSignal } from "../../../base/mod.ts";
import { sqlStateOf, TOO_MANY_CONNECTIONS } from "../host/errors.ts";
import type { InstanceLog } from "../host/options.ts";
import { CLOCK } from "../host/polling.ts";
import { titleOf } from "../host/processes.ts";

/** How often to try when the server is full. Other clients may take a freed slot first. */
const MAX_TRIES = 5;
/** The process title of a backend that waits for a network client to authenticate. */
const AUTHENTICATING = /\(\d+\) authentication$/;
/** How long a terminated backend needs to free its connection slot. */
const BACKEND_EXIT_MS = 20;

/** Runs an operation. If the server is full, terminates the clients that have not authenticated yet, and retries. */
export async function withFreeSlot<T>(
  { dataDir, log }: { readonly dataDir: string; readonly log: InstanceLog },
  run: () => Promise<T>,
): Promise<T> {
  for (let tries = 1;; tries++) {
    try {
      return await run();
    } catch (error) {
      if (sqlStateOf(error) !== TOO_MANY_CONNECTIONS || tries === MAX_TRIES) throw error;
      const pids = pidsIn(dataDir).filter((pid) => AUTHENTICATING.test(titleOf(pid)));
      if (pids.length === 0) throw error;
      for (const pid of pids) sendSignal(pid, "SIGTERM");
      log("warning", "connection_slots_exhausted", "Terminated unauthenticated connections to free connection slots", {
        connections: pids.length,
      });
      await pause(CLOCK, BACKEND_EXIT_MS);
    }
  }
}
