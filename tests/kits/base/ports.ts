import { freePorts, HIGHEST_FREE_PORT, LOWEST_FREE_PORT, present } from "../../../base/mod.ts";

/** An allocated port still looks free until it is used. This set prevents allocating it twice. */
const handedOut = new Set<number>();

/** The variable with the test runner's lane, as in `2/4`. Each lane has ports of its own, so they never collide. */
export const LANE_VARIABLE = "TEST_LANE";

const [LANE = 0, LANES = 1] = (Deno.env.get(LANE_VARIABLE) ?? "0/1").split("/").map(Number);
const MAX_HANDED_OUT = (HIGHEST_FREE_PORT - LOWEST_FREE_PORT) / LANES / 2;

/**
 * Finds free ports on loopback, skipping those that this process has recently allocated.
 *
 * @returns The free ports.
 * @throws {Error} When none are found in many tries.
 */
export function allocatePorts(count: number): number[] {
  if (handedOut.size + count > MAX_HANDED_OUT) handedOut.clear();
  const ports = freePorts(count, { isTaken: (port) => port % LANES !== LANE || handedOut.has(port) });
  for (const port of ports) handedOut.add(port);
  return ports;
}

/** Finds one free port on loopback. */
export function freePort(): number {
  return present(allocatePorts(1)[0], "a free port");
}
